//! Tests logins by token and by certificate, which are renewed while the programs run.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use common::{now_ms, schema::SiteAttackVerdict::UnderAttack};
use e2e::{Application, Service, TIMEOUT, eventually, run_test_with, until};
use serde_json::json;
use test_servers::{Kafka, MailCatcher, MailOptions, port::Port, tls::Certificate};

use super::{ROUTES, SITE, not_ready, own_kafka};
use crate::report;

/// Restarts the broker with further `settings`, and a listener for `protocol` on `port`. Returns its address.
async fn listen(kafka: &Kafka, protocol: &str, port: &Port, settings: &str) -> Result<String> {
    let address = format!("127.0.0.1:{}", port.number());
    let file = kafka.folder().join("broker-1/server.properties");
    let listeners = format!("listeners={protocol}://{address},PLAINTEXT");
    let old = fs::read_to_string(&file)?.replace("listeners=PLAINTEXT", &listeners);
    let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{protocol}:{protocol}");
    fs::write(
        file,
        format!("{old}listener.security.protocol.map={protocols}\n{settings}\n"),
    )?;
    kafka.stop_broker(0).await?;
    kafka.start_broker(0).await?;
    Ok(address)
}

/// A token without a signature, which brokers accept by default.
fn token(expires_ms: i64) -> String {
    let parts = [
        json!({"alg": "none"}),
        json!({"sub": "me", "exp": expires_ms / 1_000}),
    ];
    parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()) + ".")
        .concat()
}

/// Waits until the notifier's `/readyz` contains `words`.
async fn shows(notifier: &Service, words: &str) -> Result<String> {
    let url = format!("{}/readyz", notifier.url().await?);
    let look = async || Ok(reqwest::get(&url).await?.text().await?);
    until(words, TIMEOUT, look, |text| text.contains(words)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_come_from_a_file_a_command_or_oidc_and_are_renewed() -> Result<()> {
    let ((kafka, app), port) = (own_kafka("tokens", 1, &[]).await?, Port::reserve()?);
    // With the second setting, the broker closes a connection whose token has expired.
    let settings = "sasl.enabled.mechanisms=OAUTHBEARER\nconnections.max.reauth.ms=3000\n\
        listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=\
        org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
        unsecuredLoginStringClaim_sub=\"broker\";";
    let address = listen(&kafka, "SASL_PLAINTEXT", &port, settings).await?;
    let app = Application::at("tokens", &address, app.registry_url())?;
    run_test_with(app, async |app| {
        let login = "security.protocol=SASL_PLAINTEXT;sasl.mechanism=OAUTHBEARER";
        let mut without = app.state_service("without", &[("kafka", login)])?;
        let ended = async || without.ended()?.context("it runs");
        ensure!(eventually("it has ended", TIMEOUT, ended).await? == 2);
        ensure!(without.log().text().contains("needs a source of tokens"));

        let by_file = format!("{login};sasl.oauthbearer.config=file:token;sasl.oauthbearer.extensions=pool=a,site=b");
        let by_command = format!("{login};sasl.oauthbearer.config=command:cat token || echo wrong;debug=security");
        let service = app.state_service("a", &[("kafka", &by_file), ("quorum", "1")])?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let mut notifier = app.notifier("n", &url, ROUTES, &[("kafka", &by_command), ("log", "debug")])?;
        not_ready(&service.api().await?, &["no token from", "No such file"]).await?;
        shows(&notifier, "invalid_token").await?;

        let (file, lifetime_ms) = (app.folder().join("token"), 8_000);
        let renew = move || fs::write(&file, token(now_ms() + lifetime_ms));
        renew()?;
        tokio::spawn(async move {
            while renew().is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        // The command would run again only after a minute.
        notifier.restart().await?;
        service.ready().await?;
        notifier.ready().await?;
        let expired_ms = now_ms() + lifetime_ms;
        until("the first tokens expire", TIMEOUT, async || Ok(now_ms()), |now| *now > expired_ms).await?;

        let provider = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let by_oidc = format!(
            "{login};sasl.oauthbearer.method=oidc;sasl.oauthbearer.client.id=me;sasl.oauthbearer.client.secret=s;\
             sasl.oauthbearer.token.endpoint.url=http://{}",
            provider.local_addr()?
        );
        let issue = async |_: String| axum::Json(json!({"access_token": token(now_ms() + 60_000)}));
        tokio::spawn(axum::serve(provider, axum::Router::new().fallback(issue)).into_future());
        for (site, settings) in [("file.example.com", &by_file), ("oidc.example.com", &by_oidc)] {
            let line = ["report", site, "UNDER_ATTACK", "--agent=me", "--kafka", settings];
            app.agents(site, &line)?.finished().await?;
            catcher.wait_for(|mail| mail.text().contains(site), TIMEOUT).await?;
        }
        // All tokens begin with the same header.
        let logs = service.log().text() + &notifier.log().text();
        ensure!(!logs.contains(&token(0)[..16]), "a token was logged");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_certificate_is_named_and_a_renewed_one_is_used() -> Result<()> {
    let ((kafka, app), port) = (own_kafka("certificates", 1, &[]).await?, Port::reserve()?);
    run_test_with(app, async |app| {
        let (old, new) = (Certificate::make()?, Certificate::make()?);
        let write = |name: &str, content: &[u8]| fs::write(app.folder().join(name), content);
        write("broker.pem", &old.key_and_chain)?;
        write("client.pem", &old.key_and_chain)?;
        write("ca.pem", old.ca_pem.as_bytes())?;
        write("trusted.pem", old.ca_pem.as_bytes())?;
        let settings = format!(
            "ssl.client.auth=required\nssl.keystore.type=PEM\nssl.keystore.location={0}/broker.pem\n\
             ssl.truststore.type=PEM\nssl.truststore.location={0}/trusted.pem",
            app.folder().display()
        );
        let address = listen(&kafka, "SSL", &port, &settings).await?;
        let flags = [
            ("bootstrap-servers", address.as_str()),
            ("kafka", "security.protocol=SSL;ssl.ca.location=ca.pem"),
            ("kafka", "ssl.certificate.location=client.pem;ssl.key.location=client.pem"),
        ];
        let service = app.state_service("a", &flags)?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let notifier = app.notifier("n", &format!("smtp://{}", catcher.address()), ROUTES, &flags)?;
        service.ready().await?;
        notifier.ready().await?;

        // From now on, the broker refuses the old certificate, as if it had expired.
        write("trusted.pem", new.ca_pem.as_bytes())?;
        listen(&kafka, "SSL", &port, "").await?;
        shows(&notifier, "renew the certificates in client.pem").await?;
        write("client.pem", b"half written")?;
        let look = async || Ok(service.log().text().contains("repair the renewed certificate"));
        until("the damaged file is named", TIMEOUT, look, |is| *is).await?;
        write("client.pem", &new.key_and_chain)?;
        for agent in ["waf-1", "waf-2"] {
            app.topics()?.report(&report(SITE, agent, UnderAttack, 1)).await?;
        }
        catcher.wait_for_count(1, 2 * TIMEOUT).await.map(drop)
    })
    .await
}
