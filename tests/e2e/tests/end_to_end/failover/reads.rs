//! Tests reads and writes at all instances while instances are killed, suspended and stopped. A client must never read
//! an older state than it has already seen. Each error must be explained by a fault.
//!
//! With `READS_SECONDS=180`, the test runs longer. With `--nocapture`, it prints the number of reads, writes and
//! errors.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::{Api, Service, TIMEOUT, eventually, run_test, until};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use serde_json::json;

const INSTANCES: [&str; 3] = ["a", "b", "c"];
const CLIENTS: usize = 12;
/// How long an instance is suspended. That is long enough for it to lose its partitions.
const SUSPENDED_FOR: Duration = Duration::from_secs(4);
/// After the cluster has recovered from the last fault, the clients continue for at least this time and this many reads.
const QUIET: Duration = Duration::from_secs(3);
const QUIET_READS: usize = 100;

/// What the test does to an instance.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Suspend,
    Stop,
}

/// An instance as the clients see it: its API, and the fault that it suffers now.
struct Target {
    api: Mutex<Api>,
    fault: Mutex<Option<Fault>>,
}

struct World {
    targets: Vec<Target>,
    /// Has the cluster recovered from the last fault? Until then, partitions move, and a request gets status 503 if it
    /// has waited 5 s for an owner. How long a takeover takes depends on the machine; other tests check its speed.
    has_recovered: AtomicBool,
    over: AtomicBool,
    reads: AtomicUsize,
    writes: AtomicUsize,
    busy: AtomicUsize,
    refused: AtomicUsize,
    repeated: AtomicUsize,
    objects: AtomicU32,
    findings: Mutex<Vec<String>>,
}

/// Was the connection closed before an answer came?
fn is_closed(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains("before message completed")
}

impl World {
    fn found(&self, what: String) {
        self.findings.lock().push(what);
    }

    /// Sends a request to an instance. Returns `None` if it gets no usable answer, and notes an error if no fault
    /// explains that.
    async fn request(
        &self,
        target: usize,
        method: Method,
        path: &str,
        body: Option<serde_json::Value>,
    ) -> Option<e2e::api::Answer> {
        let at = &self.targets[target];
        let before = *at.fault.lock();
        let had_recovered = self.has_recovered.load(SeqCst);
        let api = at.api.lock().clone();
        let mut answer = api.request(method.clone(), path, body.as_ref()).await;
        // A long request can begin during one fault, and end with another.
        let fault = match (before, *at.fault.lock()) {
            (_, Some(Fault::Kill)) => Some(Fault::Kill),
            (before, after) => before.or(after),
        };
        // A stopping instance can close an idle connection at the moment when a client uses it again. Clients then
        // repeat the read on a new connection (RFC 9112, 9.3.1).
        let can_repeat = method == Method::GET && fault == Some(Fault::Stop);
        if can_repeat && answer.as_ref().is_err_and(is_closed) {
            self.repeated.fetch_add(1, SeqCst);
            answer = api.request(method.clone(), path, body.as_ref()).await;
        }
        match answer {
            Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE => {
                self.busy.fetch_add(1, SeqCst);
                if had_recovered {
                    self.found(format!("{method} {path}: {}", answer.body));
                }
                None
            }
            Ok(answer) => Some(answer),
            Err(error) => {
                self.refused.fetch_add(1, SeqCst);
                let refused = format!("{error:#}").contains("refused");
                // An instance that is stopped by SIGTERM must still answer all requests that it has accepted.
                if fault.is_none() || (fault == Some(Fault::Stop) && !refused) {
                    self.found(format!("{method} {path} during {fault:?}: {error:#}"));
                }
                None
            }
        }
    }

    /// A client. It writes increasing numbers to an object, and reads them from all instances. If it does not know the
    /// result of a write, it continues with a new object.
    async fn client(&self, number: usize) {
        let mut target = number;
        while !self.over.load(SeqCst) {
            let object = self.objects.fetch_add(1, SeqCst);
            let path = format!("/v1/objects/read-{object}.example.com");
            let mut known = 0_u64;
            while !self.over.load(SeqCst) {
                target = (target + 1) % self.targets.len();
                let body = json!({"verdict": "CLEAR", "note": (known + 1).to_string()});
                let put = format!("{path}?wait=8s");
                let answer = self.request(target, Method::PUT, &put, Some(body)).await;
                if answer.is_none_or(|answer| answer.status != StatusCode::OK) {
                    break;
                }
                known += 1;
                self.writes.fetch_add(1, SeqCst);
                // The first object after this id is the one that was written.
                let list = format!("/v1/objects?limit=1&after=read-{object}.example.co");
                for path in [&path, &path, &list, &path] {
                    target = (target + 1) % self.targets.len();
                    if let Some(answer) = self.request(target, Method::GET, path, None).await {
                        self.reads.fetch_add(1, SeqCst);
                        let state = answer.body.pointer("/objects/0").unwrap_or(&answer.body);
                        let note = state["override"]["note"].as_str();
                        if note != Some(&known.to_string()) {
                            let fault = *self.targets[target].fault.lock();
                            let (status, body) = (answer.status, answer.body);
                            self.found(format!(
                                "{path} is {known}, but ({fault:?}) {status} {body}"
                            ));
                        }
                    }
                }
            }
        }
    }

    async fn inflict(&self, target: usize, fault: Fault, service: &mut Service) -> Result<()> {
        let at = &self.targets[target];
        *at.fault.lock() = Some(fault);
        match fault {
            Fault::Kill => service.kill().await?,
            Fault::Suspend => {
                service.pause()?;
                // The pause is the length of the fault. It does not wait for a condition.
                tokio::time::sleep(SUSPENDED_FOR).await;
                service.resume()?;
            }
            Fault::Stop => {
                let code = service.terminate().await?;
                // If Kafka does not respond for 10 s, the instance leaves its last commit to the next owner.
                let is_late = service
                    .end_of_log()
                    .contains("the last commit did not end in time");
                ensure!(code == 0 || (code == 1 && is_late), "exit code {code}");
            }
        }
        if fault != Fault::Suspend {
            service.restart().await?;
            *at.api.lock() = service.api().await?;
        }
        service.ready().await?;
        *at.fault.lock() = None;
        Ok(())
    }

    /// Fails unless each instance runs its two partitions, and knows that the others do.
    async fn check_recovered(&self) -> Result<()> {
        for target in &self.targets {
            let api = target.api.lock().clone();
            let cluster = api.cluster().await?;
            let is_even = INSTANCES.iter().all(|name| cluster.running_at(name) == 2);
            ensure!(is_even && cluster.not_ready.is_none(), "{cluster:?}");
            let list = api
                .request(Method::GET, "/v1/objects?limit=1", None)
                .await?;
            ensure!(list.status == StatusCode::OK, "{}", list.body);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_read_goes_back_and_each_error_has_a_reason() -> Result<()> {
    let seconds = std::env::var("READS_SECONDS").ok();
    let seconds = seconds.map_or(Ok(0), |seconds| seconds.parse())?;
    let end = Instant::now() + Duration::from_secs(seconds);
    run_test("reads", async |app| {
        let mut services = Vec::new();
        let mut targets = Vec::new();
        for name in INSTANCES {
            services.push(app.state_service(name, &[("partitions", "6")])?);
        }
        for service in &services {
            service.ready().await?;
            targets.push(Target {
                api: Mutex::new(service.api().await?),
                fault: Mutex::default(),
            });
        }
        let world = World {
            targets,
            has_recovered: AtomicBool::default(),
            over: AtomicBool::default(),
            reads: AtomicUsize::default(),
            writes: AtomicUsize::default(),
            busy: AtomicUsize::default(),
            refused: AtomicUsize::default(),
            repeated: AtomicUsize::default(),
            objects: AtomicU32::default(),
            findings: Mutex::default(),
        };
        let break_things = async {
            let mut faults = 0;
            let all = [Fault::Suspend, Fault::Stop, Fault::Kill];
            while faults < all.len() || Instant::now() < end {
                let target = faults % services.len();
                // In each round, each kind of fault hits another instance than in the last one.
                let fault = all[(faults + faults / all.len()) % all.len()];
                world.inflict(target, fault, &mut services[target]).await?;
                faults += 1;
            }
            let look = async || world.check_recovered().await;
            eventually("the cluster recovers", TIMEOUT, look).await?;
            // Now no request may fail. The pause is the length of this part. It does not wait for a condition.
            world.has_recovered.store(true, SeqCst);
            let enough = world.reads.load(SeqCst) + QUIET_READS;
            tokio::time::sleep(QUIET).await;
            let look = async || Ok(world.reads.load(SeqCst));
            until("the clients read", TIMEOUT, look, |reads| *reads >= enough).await?;
            anyhow::Ok(faults)
        };
        let break_and_stop = async {
            let faults = break_things.await;
            world.over.store(true, SeqCst);
            faults
        };
        let clients = (0..CLIENTS).map(|number| world.client(number));
        let (faults, _) = tokio::join!(break_and_stop, futures_util::future::join_all(clients));
        let (faults, repeated) = (faults?, world.repeated.load(SeqCst));
        // If many reads have to be repeated, the instances drop requests that they have accepted.
        if repeated > faults {
            world.found(format!("{repeated} reads had to be repeated"));
        }
        let findings = world.findings.lock().clone();
        println!(
            "{} faults, {} reads, {} writes, {} answers 503, {} without an answer, {repeated} repeated, {} findings",
            faults,
            world.reads.load(SeqCst),
            world.writes.load(SeqCst),
            world.busy.load(SeqCst),
            world.refused.load(SeqCst),
            findings.len()
        );
        ensure!(findings.is_empty(), "{findings:#?}");
        Ok(())
    })
    .await
}

/// A single instance must answer all requests that it has accepted before it ends, because no other instance can.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_alone_answers_all_requests_before_it_ends() -> Result<()> {
    run_test("alone", async |app| {
        let mut service = app.state_service("a", &[])?;
        service.ready().await?;
        let api = service.api().await?;
        let answered = AtomicUsize::default();
        // Each client sends requests until the instance accepts no more connections.
        let client = async |number: usize| loop {
            let path = format!("/v1/objects/alone-{number}.example.com");
            let (put, body) = (format!("{path}?wait=8s"), json!({"verdict": "CLEAR"}));
            let answers = [
                api.request(Method::PUT, &put, Some(&body)).await,
                api.request(Method::GET, &path, None).await,
            ];
            for answer in answers {
                match answer {
                    Ok(answer) => ensure!(answer.status == StatusCode::OK, "{}", answer.body),
                    Err(error) if format!("{error:#}").contains("refused") => return Ok(()),
                    // The instance closed an idle connection at the moment when the client used it again.
                    Err(error) if is_closed(&error) => continue,
                    Err(error) => return Err(error),
                }
                answered.fetch_add(1, SeqCst);
            }
        };
        let stop = async {
            while answered.load(SeqCst) < 10 * CLIENTS {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            service.terminate().await
        };
        let clients = futures_util::future::try_join_all((0..CLIENTS).map(client));
        let (code, ended) = tokio::join!(stop, clients);
        ended?;
        ensure!(code? == 0);
        Ok(())
    })
    .await
}

/// If all instances stop at the same time, no instance can take over. So they must refuse requests at once, instead of
/// letting clients wait for a new owner.
#[tokio::test(flavor = "multi_thread")]
async fn instances_that_stop_together_refuse_at_once() -> Result<()> {
    run_test("together", async |app| {
        let mut a = app.state_service("a", &[])?;
        let mut b = app.state_service("b", &[])?;
        a.ready().await?;
        b.ready().await?;
        let apis = [a.api().await?, b.api().await?];
        let answered = AtomicUsize::default();
        let client = async |number: usize| {
            let path = format!("/v1/objects/together-{number}.example.com");
            let mut longest = Duration::ZERO;
            loop {
                let begun = Instant::now();
                let answer = apis[number % 2].request(Method::GET, &path, None).await;
                longest = longest.max(begun.elapsed());
                answered.fetch_add(1, SeqCst);
                if answer.is_err_and(|error| format!("{error:#}").contains("refused")) {
                    return longest;
                }
            }
        };
        let stop = async {
            while answered.load(SeqCst) < 10 * CLIENTS {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            tokio::try_join!(a.terminate(), b.terminate())
        };
        let clients = futures_util::future::join_all((0..CLIENTS).map(client));
        let (codes, longest) = tokio::join!(stop, clients);
        ensure!(codes? == (0, 0));
        let longest = longest.into_iter().max().unwrap_or_default();
        ensure!(longest < Duration::from_secs(4), "a read took {longest:?}");
        Ok(())
    })
    .await
}
