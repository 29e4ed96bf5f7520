import java.net.Authenticator;
import java.net.PasswordAuthentication;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

/** Uses the API with Java's HttpClient, as mod.rs describes. Arguments: the URL of the service, and a site. */
class Client {
    // By default, this client asks for an upgrade to HTTP/2, and logs in only after a 401.
    static final HttpClient CLIENT = HttpClient.newBuilder().authenticator(new Authenticator() {
        @Override
        protected PasswordAuthentication getPasswordAuthentication() {
            return new PasswordAuthentication("j\u00fcrgen", "s\u00fc\u00df".toCharArray());
        }
    }).build();

    static HttpRequest.Builder to(String url) {
        return HttpRequest.newBuilder(URI.create(url)).timeout(Duration.ofSeconds(20)).header("Content-Type", "application/json");
    }

    static HttpResponse<String> ask(HttpRequest.Builder request) throws Exception {
        var answer = CLIENT.send(request.build(), BodyHandlers.ofString());
        System.out.println(answer.statusCode());
        return answer;
    }

    public static void main(String[] arguments) throws Exception {
        var url = arguments[0] + "/v1/objects/" + arguments[1];
        ask(to(url + "/reports?wait=10s").POST(BodyPublishers.ofString("{\"verdict\": \"UNDER_ATTACK\"}")));
        var tag = ask(to(url)).headers().firstValue("ETag").orElseThrow();
        ask(to(url).header("If-None-Match", tag));
        for (int attempt = 0; attempt < 2; attempt++) {
            ask(to(url + "/acknowledgement").header("If-Match", tag).PUT(BodyPublishers.ofString("{\"note\": \"l\u00e4uft\"}")));
        }
        try (var lines = CLIENT.send(to(arguments[0] + "/v1/watch").build(), BodyHandlers.ofLines()).body()) {
            System.out.println(lines.findFirst().orElseThrow());
        }
    }
}
