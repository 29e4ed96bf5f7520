//! Reads states at other instances. Reads that wait for the same instance at the same time share a request, because a
//! request costs much more than a read.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::{body::Bytes, http::Method};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::client::PeerClient;

/// Path of the requests. Only instances send them.
pub(crate) const PATH: &str = "/v1/internal/states";
/// Maximum number of objects in a request.
pub(crate) const MAX_OBJECTS: usize = 32;
/// Timeout of a request. The objects are then read one by one, over other connections.
const TIMEOUT: Duration = Duration::from_secs(2);
/// If the answer takes longer than this, the next request is sent without waiting for it.
const LINGER: Duration = Duration::from_millis(10);

/// Collects the reads of objects at other instances, and sends them in shared requests.
pub(crate) struct ReadBatcher {
    client: Arc<PeerClient>,
    /// The reads that wait for the next request to an instance, by its endpoint. While an endpoint is listed, a task sends
    /// requests to it.
    waiting: Mutex<HashMap<String, Vec<PendingRead>>>,
}

/// A read that waits for its answer.
struct PendingRead {
    object_id: String,
    answer: oneshot::Sender<Bytes>,
}

impl ReadBatcher {
    /// Creates a sender without waiting reads.
    pub(crate) fn new(client: Arc<PeerClient>) -> Arc<Self> {
        let waiting = Mutex::default();
        Arc::new(Self { client, waiting })
    }

    /// Returns an object as JSON, from the instance at `endpoint`; `null` if that instance does not know the object.
    /// Returns `None` if the request failed, or if that instance does not own the object.
    pub(crate) async fn read(self: &Arc<Self>, endpoint: &str, object_id: &str) -> Option<Bytes> {
        let (answer, answered) = oneshot::channel();
        let object_id = object_id.to_owned();
        if self.add(endpoint, PendingRead { object_id, answer }) {
            tokio::spawn(Arc::clone(self).send_all(endpoint.to_owned()));
        }
        answered.await.ok().filter(|json| !json.is_empty())
    }

    /// Adds a read to the next request. Returns `true` if no task sends requests to this endpoint.
    fn add(&self, endpoint: &str, read: PendingRead) -> bool {
        let mut waiting = self.waiting.lock();
        if let Some(reads) = waiting.get_mut(endpoint) {
            reads.push(read);
            return false;
        }
        waiting.insert(endpoint.to_owned(), vec![read]);
        true
    }

    /// Takes the reads for the next request. The flag says whether more reads wait after these. If this returns no
    /// reads, the calling task must end, because the endpoint is no longer listed.
    fn next(&self, endpoint: &str) -> (Vec<PendingRead>, bool) {
        let mut waiting = self.waiting.lock();
        let Some(reads) = waiting.get_mut(endpoint) else {
            return (Vec::new(), false);
        };
        // Drop reads whose caller no longer waits, for example because the client has disconnected.
        reads.retain(|read| !read.answer.is_closed());
        let next: Vec<PendingRead> = reads.drain(..reads.len().min(MAX_OBJECTS)).collect();
        let others_wait = !reads.is_empty();
        if next.is_empty() {
            waiting.remove(endpoint);
        }
        (next, others_wait)
    }

    /// Sends requests to an instance until no read waits for one.
    async fn send_all(self: Arc<Self>, endpoint: String) {
        loop {
            let (reads, others_wait) = self.next(&endpoint);
            if reads.is_empty() {
                return;
            }
            let sent = tokio::spawn(Arc::clone(&self).send(endpoint.clone(), reads));
            // If more reads wait already, send the next request at once. Otherwise, first wait for the answer, at most
            // `LINGER`, so that further reads can share the next request.
            if !others_wait {
                drop(tokio::time::timeout(LINGER, sent).await);
            }
        }
    }

    /// Sends a request, and gives each read its line of the answer. If the request fails, the reads get `None`.
    async fn send(self: Arc<Self>, endpoint: String, reads: Vec<PendingRead>) {
        let ids: Vec<&str> = reads.iter().map(|read| read.object_id.as_str()).collect();
        let answer = async {
            let request = self
                .client
                .forward(Method::POST, format!("{endpoint}{PATH}"));
            let request = request.await?.timeout(TIMEOUT).json(&ids);
            request.send().await?.error_for_status()?.bytes().await
        };
        match answer.await {
            Ok(answer) => {
                for (read, json) in reads.into_iter().zip(lines(&answer)) {
                    // This fails if the caller no longer waits.
                    let _ = read.answer.send(json);
                }
            }
            Err(error) => tracing::debug!(%error, endpoint, "an instance did not answer"),
        }
    }
}

/// Splits an answer into its lines. JSON from `serde_json` contains no line breaks. Each line is a copy,
/// because a slice would keep the whole answer in memory.
fn lines(answer: &[u8]) -> impl Iterator<Item = Bytes> {
    let lines = answer.split(|byte| *byte == b'\n');
    lines.map(Bytes::copy_from_slice)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::{Json, Router, routing::post};
    use common::http::access::Access;
    use futures_util::future::join_all;
    use tokio::{net::TcpListener, sync::Semaphore};

    use super::*;

    async fn serve(router: Router) -> (Arc<ReadBatcher>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, router).await });
        let client = PeerClient::new(Access::open());
        (ReadBatcher::new(Arc::new(client)), endpoint)
    }

    /// Answers like an instance that knows and owns only some objects.
    fn lines_for(ids: &[String]) -> String {
        let line = |id: &String| match id.as_str() {
            "unknown" => "null\n".to_owned(),
            "elsewhere" => "\n".to_owned(),
            id => format!("{{\"object_id\":\"{id}\"}}\n"),
        };
        ids.iter().map(line).collect()
    }

    #[tokio::test]
    async fn reads_that_wait_share_requests() {
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let answer = async move |Json(ids): Json<Vec<String>>| {
            counted.fetch_add(1, Ordering::Relaxed);
            assert!(ids.len() <= MAX_OBJECTS);
            lines_for(&ids)
        };
        let (batches, endpoint) = serve(Router::new().route(PATH, post(answer))).await;
        let ids: Vec<String> = (0..1_000).map(|number| format!("site-{number}")).collect();
        let reads = ids.iter().map(|id| batches.read(&endpoint, id));
        for (id, json) in ids.iter().zip(join_all(reads).await) {
            assert_eq!(json.unwrap(), format!("{{\"object_id\":\"{id}\"}}"));
        }
        let requests = requests.load(Ordering::Relaxed);
        assert!(requests < 200, "{requests} requests");
        // The task that sends requests ends.
        while !batches.waiting.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn an_object_can_be_unknown_or_elsewhere() {
        let answer = async |Json(ids): Json<Vec<String>>| lines_for(&ids);
        let (batches, endpoint) = serve(Router::new().route(PATH, post(answer))).await;
        assert_eq!(batches.read(&endpoint, "unknown").await.unwrap(), "null");
        assert_eq!(batches.read(&endpoint, "elsewhere").await, None);
    }

    #[tokio::test]
    async fn a_failed_request_gives_no_answer() {
        let (batches, endpoint) = serve(Router::new()).await;
        assert_eq!(batches.read(&endpoint, "a").await, None);
    }

    /// One request hangs, for example because the connection is dead.
    #[tokio::test]
    async fn a_request_without_an_answer_does_not_hold_up_others() {
        let arrived = Arc::new(Semaphore::new(0));
        let may_end = Arc::new(Semaphore::new(0));
        let arrives = Arc::clone(&arrived);
        let ends = Arc::clone(&may_end);
        let answer = async move |Json(ids): Json<Vec<String>>| {
            if ids.iter().any(|id| id == "slow") {
                arrives.add_permits(1);
                drop(ends.acquire().await);
            }
            lines_for(&ids)
        };
        let (batches, endpoint) = serve(Router::new().route(PATH, post(answer))).await;
        let slow = batches.read(&endpoint, "slow");
        let others = async {
            drop(arrived.acquire().await);
            for _ in 0..3 {
                assert!(batches.read(&endpoint, "a").await.is_some());
            }
            may_end.add_permits(1);
        };
        let (slow, ()) = tokio::join!(slow, others);
        assert!(slow.is_some());
    }
}
