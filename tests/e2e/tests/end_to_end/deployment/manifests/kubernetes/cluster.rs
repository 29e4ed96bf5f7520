//! Runs the rendered manifests on this machine: StatefulSets, Services and the Job for commands.

use std::{collections::BTreeMap, fs};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, api::client_builder, eventually};
use native_tls::TlsConnector;
use reqwest::Client;
use serde_json::Value;
use test_servers::process::Process;

use super::{
    manifests::{Manifests, items, selects, text},
    pod::{Container, Names, POD_IP, Pod},
    proxy::{Backend, Proxy, probe},
};
use crate::deployment::manifests::project_path;

pub(super) struct Cluster<'a> {
    app: &'a Application,
    pub(super) manifests: Manifests,
    /// The pods of all StatefulSets, whether they run or not.
    pub(super) pods: Vec<Pod>,
    names: Names,
    running: BTreeMap<String, (Container, Process)>,
    /// Like the kubelet, it does not check certificates.
    prober: Client,
}

impl<'a> Cluster<'a> {
    /// Creates the Services, but starts no pod.
    pub(super) async fn new(app: &'a Application, manifests: Manifests) -> Result<Self> {
        let mut pods = Vec::new();
        for set in manifests.all("StatefulSet") {
            for number in 0..set["spec"]["replicas"].as_u64().unwrap_or(1) {
                let name = format!("{}-{number}", text(&set["metadata"]["name"]));
                pods.push(Pod::new(name, set.clone())?);
            }
        }
        let mut tls = TlsConnector::builder();
        let tls = tls.danger_accept_invalid_certs(true).build()?;
        let prober = client_builder().tls_backend_preconfigured(tls);
        let mut cluster = Self {
            app,
            manifests,
            pods,
            names: Names::new(),
            running: BTreeMap::new(),
            prober: prober.pool_max_idle_per_host(0).build()?,
        };
        for service in Vec::from_iter(cluster.manifests.all("Service").cloned()) {
            cluster.add_service(&service).await?;
        }
        Ok(cluster)
    }

    async fn add_service(&mut self, service: &Value) -> Result<()> {
        let service_name = text(&service["metadata"]["name"]);
        let spec = &service["spec"];
        for port in items(&spec["ports"]) {
            let name = format!("{service_name}:{}", port["port"]);
            let mut backends = BTreeMap::<String, Vec<Backend>>::new();
            for pod in self.selected_by(service) {
                let backend = || backend(pod, spec, &port["targetPort"]);
                backends.entry(name.clone()).or_default().push(backend()?);
                if spec["clusterIP"] == "None" && pod.owner["spec"]["serviceName"] == service_name {
                    backends.insert(format!("{}.{name}", pod.name), vec![backend()?]);
                }
            }
            for (name, backends) in backends {
                let proxy = Proxy::start(ip_of(&name)?, backends, self.prober.clone()).await?;
                self.names.insert(name, proxy);
            }
        }
        Ok(())
    }

    pub(super) fn selected_by(&self, service: &Value) -> impl Iterator<Item = &Pod> {
        let pods = self.pods.iter();
        pods.filter(|pod| selects(&service["spec"]["selector"], pod.labels()))
    }

    /// The local address of `NAME:PORT`.
    pub(super) fn resolve(&self, name: &str) -> Result<String> {
        let proxy = self.names.get(name);
        let proxy = proxy.with_context(|| format!("the cluster has no {name}"))?;
        Ok(proxy.address.to_string())
    }

    /// Starts these pods, and waits until their probes succeed.
    pub(super) async fn start(&mut self, names: &[&str]) -> Result<()> {
        for name in names {
            let pod = self.pod(name)?;
            let container = pod.container(self.app, &self.manifests, &self.names)?;
            let process = container.start()?;
            self.running
                .insert((*name).to_owned(), (container, process));
        }
        for name in names {
            let look = async || self.check_probes(name).await;
            eventually(&format!("{name} is ready"), 2 * TIMEOUT, look).await?;
        }
        Ok(())
    }

    pub(super) async fn check_probes(&self, name: &str) -> Result<()> {
        for kind in ["livenessProbe", "readinessProbe"] {
            probe(&self.prober, &self.pod(name)?.probe_url(kind)?).await?;
        }
        Ok(())
    }

    pub(super) async fn kill(&mut self, name: &str) -> Result<()> {
        let (container, process) = self.running.remove(name).context("no such pod")?;
        process.kill().await?;
        container.root.check_only_mounts_are_written()
    }

    pub(super) async fn stop(&mut self, name: &str) -> Result<()> {
        let (container, process) = self.running.remove(name).context("no such pod")?;
        process.stop(TIMEOUT).await?;
        container.root.check_only_mounts_are_written()
    }

    /// The container of a pod that runs, as for `kubectl exec`.
    pub(super) fn container(&self, name: &str) -> Result<&Container> {
        Ok(&self.running.get(name).context("no such pod")?.0)
    }

    /// The container of the Job that the manual's function `job` creates for `command`.
    pub(super) fn job(&self, command: &str) -> Result<Container> {
        let mut job = self.manifests.get("CronJob", "command")?["spec"]["jobTemplate"].clone();
        let variables = job["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut();
        let mut variables = variables.into_iter().flatten();
        let variable = variables.find(|one| one["name"] == "COMMAND");
        variable.context("no variable COMMAND")?["value"] = command.into();
        let pod = Pod::new("command".to_owned(), job)?;
        for service in self.manifests.all("Service") {
            let is_selected = selects(&service["spec"]["selector"], pod.labels());
            ensure!(!is_selected, "the Job would get requests: {service}");
        }
        pod.container(self.app, &self.manifests, &self.names)
    }

    fn pod(&self, name: &str) -> Result<&Pod> {
        let found = self.pods.iter().find(|pod| pod.name == name);
        found.with_context(|| format!("there is no pod {name}"))
    }
}

fn backend(pod: &Pod, service_spec: &Value, port: &Value) -> Result<Backend> {
    let mut backend = Backend {
        address: pod.address(port)?,
        probe: None,
    };
    if service_spec["publishNotReadyAddresses"] != true {
        backend.probe = Some(pod.probe_url("readinessProbe")?);
    }
    Ok(backend)
}

/// The test's certificate is valid for 127.0.0.1. So a name gets that address only if the component `https` tells
/// operators to put the name into their certificate.
fn ip_of(name_and_port: &str) -> Result<&'static str> {
    let (name, _) = name_and_port.split_once(':').context("no port")?;
    let advice = fs::read_to_string(project_path("deploy/kubernetes/https/kustomization.yaml"))?;
    if advice.contains(&format!("DNS:{name}\n")) {
        return Ok("127.0.0.1");
    }
    Ok(POD_IP)
}
