//! Accepts HTTP connections. Limits their number, and closes idle and slow ones.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::{GracefulShutdown, Watcher},
};
use rustix::{
    io::Errno,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tower::{Service, ServiceExt as _};

use super::{
    Problem,
    access::{Access, Internal, OPEN, Peer},
};
use crate::process::shutdown::Shutdown;

/// Maximum number of open connections. If the process may open only few files, the limit is lower.
const MAX_CONNECTIONS: u64 = 10_000;
/// Number of connections that are accepted beyond the limit. They can be used for health checks, and half of them also
/// for requests of other instances. All other requests on them are refused.
const FOR_HEALTH: usize = 32;
/// Maximum size of a request's line and headers in bytes; a larger head gets 431. It also limits a connection's buffers.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// Maximum size of a request's body in bytes.
pub const LARGEST_BODY: usize = 2 << 20;
/// A client must finish the TLS handshake within this time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After the server has begun to stop, it still accepts requests on open connections for this time.
const DRAIN_PERIOD: Duration = Duration::from_millis(100);

static OPEN_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

/// The number of connections that all servers of this process have open.
#[must_use]
pub fn open_connections() -> usize {
    OPEN_CONNECTIONS.load(Ordering::Relaxed)
}

/// Limits that protect the server from too many connections and from idle ones.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of open connections. Further clients can only ask whether the program is healthy.
    pub connections: usize,
    /// A connection is closed if the headers of its next request do not arrive within this time.
    pub idle: Duration,
    /// Replaces `idle` for connections that were opened while more than half of `connections` were in use. It is
    /// shorter, so that clients which keep many connections open cannot lock others out.
    pub idle_when_full: Duration,
    /// A connection is closed if its client does not read the answer for this time. This has an effect only on Linux.
    pub unread: Duration,
    /// Requests with one of these headers are also answered beyond the limit, if [`Access`] permits them. Other instances
    /// send them for their own clients.
    pub internal: Internal,
}

impl Limits {
    /// The limits for this process. Connections get half of the files that it may open. Kafka clients and stores need
    /// the others.
    #[must_use]
    pub fn of_process() -> Self {
        let files = getrlimit(Resource::Nofile).current;
        let connections = files.map_or(MAX_CONNECTIONS, |files| (files / 2).min(MAX_CONNECTIONS));
        Self {
            connections: usize::try_from(connections).unwrap_or(usize::MAX).max(2),
            // Load balancers keep idle connections for a minute, and Google's for ten. If the server closed one earlier, a
            // request that the balancer sends at that moment would fail.
            idle: Duration::from_secs(620),
            idle_when_full: Duration::from_secs(2),
            unread: Duration::from_secs(60),
            internal: Internal(&[]),
        }
    }
}

/// Lets this process open as many files as the system allows. The usual limit of 1,024 exists only for programs that
/// call `select`.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, ?limit, "the number of open files stays limited");
    }
}

/// Reads an address to listen on. A port alone, or with `localhost`, means the loopback address.
///
/// # Errors
/// Says how to write the address.
pub fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let port = text.strip_prefix("localhost:").unwrap_or(text).parse();
    let on_loopback = port.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    on_loopback.or_else(|_| text.parse()).map_err(|_| {
        let port = text.rsplit(':').next().and_then(|port| port.parse().ok());
        let port: u16 = port.unwrap_or(8080);
        format!("write 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} or [::]:{port} for all machines")
    })
}

/// Listens on `address`. On a machine without IPv6, `[::]` means `0.0.0.0`.
///
/// # Errors
/// The address is in use, or does not belong to this machine.
pub async fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let lacks_ipv6 =
        |error: &std::io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    match TcpListener::bind(address).await {
        Err(error) if address.ip().is_unspecified() && lacks_ipv6(&error) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

/// Something that answers all requests, such as an axum router.
pub trait Answers:
    Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + 'static
{
}

impl<S> Answers for S where
    S: Service<Request, Response = Response, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static
{
}

/// Answers requests with `service` until `shutdown`. Then refuses new connections, and returns after the last answer.
/// Speaks HTTPS if `access` has a certificate. Adds the [`Peer`] to each request.
pub async fn serve(
    listener: TcpListener,
    service: impl Answers,
    limits: Limits,
    access: Access,
    shutdown: Shutdown,
) {
    let slots = Arc::new(Semaphore::new(limits.connections + FOR_HEALTH));
    let open = GracefulShutdown::new();
    let accept = async || {
        // `ok()` never returns `None` here, because the semaphore is never closed.
        let slot = Arc::clone(&slots).acquire_owned().await.ok()?;
        match listener.accept().await {
            Ok((stream, from)) => Some((stream, from, slot)),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                None
            }
        }
    };
    let answer = |stream: TcpStream, from: SocketAddr, slot: OwnedSemaphorePermit| {
        let free = slots.available_permits();
        let idle = if free < FOR_HEALTH + limits.connections / 2 {
            limits.idle_when_full
        } else {
            limits.idle
        };
        let client = Client {
            peer: Peer(from.ip().to_canonical()),
            idle,
            may_only_check: free < FOR_HEALTH,
            // Requests of other instances may use only half of the connections beyond the limit. The other half is for
            // health checks.
            internal: if free >= FOR_HEALTH / 2 {
                limits.internal
            } else {
                Internal(&[])
            },
        };
        close_if_unread(&stream, limits.unread);
        // With TLS, head and body are two writes. The second one must not wait for the acknowledgement of the first.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "a connection may delay small writes");
        }
        let (service, access, open) = (service.clone(), access.clone(), open.watcher());
        tokio::spawn(async move {
            OPEN_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
            connection(stream, client, service, &access, open).await;
            OPEN_CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
            drop(slot);
        });
    };
    while let Some(accepted) = shutdown.run_until_cancelled(accept()).await {
        if let Some((stream, from, slot)) = accepted {
            answer(stream, from, slot);
        }
    }
    // Without this, the system would reset connections that wait to be accepted.
    if let Ok(listener) = listener.into_std() {
        while let Ok((stream, from)) = listener.accept()
            && let Ok(slot) = Arc::clone(&slots).try_acquire_owned()
            && stream.set_nonblocking(true).is_ok()
            && let Ok(stream) = TcpStream::from_std(stream)
        {
            answer(stream, from, slot);
        }
    }
    // The next call closes idle connections at once, even if a client has just sent a request on one. So wait until
    // such requests have been read.
    tokio::time::sleep(DRAIN_PERIOD).await;
    open.shutdown().await;
}

/// The client of a connection.
#[derive(Clone, Copy)]
struct Client {
    peer: Peer,
    /// The connection is closed if the headers of its next request do not arrive within this time.
    idle: Duration,
    /// All requests but health checks and internal ones are refused, because too many connections are open.
    may_only_check: bool,
    /// Requests with one of these headers are answered even if `may_only_check` is set.
    internal: Internal,
}

/// Closes the connection if its client does not read an answer for the time `after`. Otherwise, such a client could
/// keep its connection forever.
fn close_if_unread(stream: &TcpStream, after: Duration) {
    #[cfg(target_os = "linux")]
    {
        let ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
        if let Err(error) = rustix::net::sockopt::set_tcp_user_timeout(stream, ms) {
            tracing::debug!(%error, "a connection has no time limit for answers that are not read");
        }
    }
}

/// Answers the requests of one connection.
async fn connection(
    stream: TcpStream,
    client: Client,
    service: impl Answers,
    access: &Access,
    open: Watcher,
) {
    let Some(tls) = access.tls() else {
        return requests(stream, client, service, open).await;
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT.min(client.idle), tls.accept(stream)).await {
        Ok(Ok(stream)) => requests(stream, client, service, open).await,
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake has failed"),
        Err(_) => tracing::debug!("a TLS handshake took too long"),
    }
}

async fn requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    client: Client,
    service: impl Answers,
    open: Watcher,
) {
    let answer = service_fn(move |request: hyper::Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(client.peer);
        let is_refused = client.may_only_check && {
            let has = |name| request.headers().contains_key(name);
            !OPEN.contains(&request.uri().path()) && !client.internal.0.iter().any(has)
        };
        let answered = (!is_refused).then(|| service.clone().oneshot(request));
        async {
            match answered {
                Some(answered) => answered.await,
                None => Ok(too_many_connections()),
            }
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(client.idle)
        .max_buf_size(MAX_HEAD_BYTES)
        // Otherwise, hyper copies each answer for TLS into a buffer that never shrinks.
        .writev(true)
        .serve_connection(TokioIo::new(stream), answer);
    if let Err(error) = open.watch(connection).await {
        tracing::debug!(%error, "a connection has ended");
    }
}

fn too_many_connections() -> Response {
    let mut response = Problem::unavailable("too many connections are open").into_response();
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}

#[cfg(test)]
mod tests {
    use std::io;

    use axum::{Router, body::Bytes, http::HeaderName, routing::get};
    use futures_util::stream;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn an_address_is_read_or_explained() {
        for (text, expected) in [
            ("9000", "127.0.0.1:9000"),
            ("localhost:0", "127.0.0.1:0"),
            ("[::]:9000", "[::]:9000"),
        ] {
            assert_eq!(listen_address(text), Ok(expected.parse().unwrap()));
        }
        // In other programs, the first one means all machines. That must not happen by a guess.
        for text in [":9000", "my-host:9000"] {
            assert!(listen_address(text).unwrap_err().contains("0.0.0.0:9000"));
        }
    }

    async fn start(limits: Limits) -> (SocketAddr, Shutdown) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = Shutdown::new();
        start_on(listener, limits, shutdown.clone());
        (address, shutdown)
    }

    fn start_on(listener: TcpListener, limits: Limits, shutdown: Shutdown) {
        let endless = async || Body::from_stream(stream::pending::<Result<Bytes, io::Error>>());
        let flood = async || {
            let chunk = Bytes::from_static(&[b'.'; 65_536]);
            Body::from_stream(stream::repeat_with(move || {
                Ok::<_, io::Error>(chunk.clone())
            }))
        };
        let router = Router::new()
            .route("/flood", get(flood))
            .route("/", get(async || "fine"))
            .route("/livez", get(async || "fine"))
            .route("/endless", get(endless));
        let access = Access::open();
        tokio::spawn(serve(listener, router, limits, access, shutdown));
    }

    async fn send(address: SocketAddr, path: &str) -> io::Result<TcpStream> {
        let mut client = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await?;
        Ok(client)
    }

    async fn ask(address: SocketAddr, path: &str) -> io::Result<String> {
        let mut answer = String::new();
        let mut client = send(address, path).await?;
        client.read_to_string(&mut answer).await?;
        Ok(answer)
    }

    /// The clients have connected, but the server has not accepted their connections yet.
    #[tokio::test]
    async fn a_server_that_stops_answers_clients_that_wait() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut clients = Vec::new();
        for _ in 0..10 {
            clients.push(send(address, "/").await.unwrap());
        }
        let shutdown = Shutdown::new();
        shutdown.cancel();
        start_on(listener, Limits::of_process(), shutdown);
        for mut client in clients {
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert!(answer.ends_with("fine"), "{answer}");
        }
    }

    /// Clients that watch, or do not read their answers, keep their connections busy.
    #[tokio::test]
    async fn busy_connections_do_not_lock_out_health_checks() {
        static HOP: [HeaderName; 1] = [HeaderName::from_static("x-hop")];
        let limits = Limits {
            connections: 4,
            internal: Internal(&HOP),
            ..Limits::of_process()
        };
        let (address, _shutdown) = start(limits).await;
        let mut busy = Vec::new();
        for _ in 0..limits.connections {
            let mut client = send(address, "/endless").await.unwrap();
            assert!(client.read(&mut [0; 64]).await.unwrap() > 0);
            busy.push(client);
        }
        assert!(ask(address, "/livez").await.unwrap().ends_with("fine"));
        let refused = ask(address, "/").await.unwrap();
        assert!(refused.contains(" 503 ") && refused.contains("too many connections"));
        let forwarded = ask(address, "/ HTTP/1.1\r\nx-hop: 1\r\nx-rest:").await;
        assert!(forwarded.unwrap().ends_with("fine"));
        drop(busy);
        while !ask(address, "/").await.unwrap().ends_with("fine") {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn clients_that_keep_connections_open_lock_nobody_out() {
        let (address, _shutdown) = start(Limits {
            connections: 8,
            idle: Duration::from_secs(3_600),
            idle_when_full: Duration::from_millis(20),
            ..Limits::of_process()
        })
        .await;
        let mut idle = Vec::new();
        for _ in 0..20 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        while !ask(address, "/").await.unwrap().ends_with("fine") {
            tokio::task::yield_now().await;
        }
        // The connection that was opened first is still usable, although it is idle.
        let mut first = idle.swap_remove(0);
        first
            .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            .await
            .unwrap();
        assert!(first.read(&mut [0; 64]).await.unwrap() > 0);
    }

    #[tokio::test]
    async fn slow_headers_end_the_connection() {
        let (address, _shutdown) = start(Limits {
            connections: 8,
            idle: Duration::from_millis(20),
            idle_when_full: Duration::from_millis(20),
            ..Limits::of_process()
        })
        .await;
        let mut slow = TcpStream::connect(address).await.unwrap();
        slow.write_all(b"GET / HTTP/1.1\r\nhost:").await.unwrap();
        let mut answer = String::new();
        slow.read_to_string(&mut answer).await.unwrap();
        assert!(!answer.contains("200"), "{answer}");
    }

    #[tokio::test]
    async fn a_large_head_is_refused_before_its_end() {
        let (address, _shutdown) = start(Limits::of_process()).await;
        let long = format!("/ HTTP/1.1\r\nx: {}\r\nx-rest:", "a".repeat(16_000));
        assert!(ask(address, &long).await.unwrap().ends_with("fine"));
        let mut client = TcpStream::connect(address).await.unwrap();
        let head = format!("{:a<MAX_HEAD_BYTES$}", "GET / HTTP/1.1\r\nx: ");
        client.write_all(head.as_bytes()).await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");
    }

    #[tokio::test]
    async fn after_the_end_connections_are_refused() {
        let (address, shutdown) = start(Limits::of_process()).await;
        assert!(ask(address, "/").await.unwrap().ends_with("fine"));
        shutdown.cancel();
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_client_that_does_not_read_is_disconnected() {
        let (address, _shutdown) = start(Limits {
            connections: 1,
            unread: Duration::from_millis(500),
            ..Limits::of_process()
        })
        .await;
        let _lazy = send(address, "/flood").await.unwrap();
        for expected in ["too many connections", "fine"] {
            while !ask(address, "/").await.unwrap().contains(expected) {
                tokio::task::yield_now().await;
            }
        }
    }
}
