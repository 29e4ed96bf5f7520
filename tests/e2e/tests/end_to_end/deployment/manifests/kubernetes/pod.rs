//! Does for a pod what the kubelet would: it provides variables and volumes, and starts the container's command.

use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use e2e::Application;
use serde_json::{Value, json};
use test_servers::{port::Port, process::Process};

use super::{
    manifests::{Image, Manifests, items, text},
    proxy::Proxy,
};
use crate::deployment::manifests::root::{Root, Variables};

/// The test's certificate is not valid for this address, as a real one is not for that of a pod.
pub(super) const POD_IP: &str = "127.0.0.2";

/// The proxy for each `NAME:PORT` that the cluster's DNS and Services provide.
pub(super) type Names = BTreeMap<String, Proxy>;

pub(super) struct Pod {
    pub(super) name: String,
    /// The StatefulSet or the Job.
    pub(super) owner: Value,
    image: Image,
    /// Replaces the port on which the image listens.
    port: Port,
}

/// A container that can be started.
pub(super) struct Container {
    pub(super) root: Root,
    variables: Variables,
    folder: String,
    pub(super) command: Vec<String>,
}

impl Container {
    pub(super) fn start(&self) -> Result<Process> {
        self.root
            .start(&self.command, &self.variables, &self.folder)
    }

    pub(super) async fn run(&self, command: &[String]) -> Result<()> {
        self.root.run(command, &self.variables, &self.folder).await
    }

    /// Where the container really writes temporary files.
    pub(super) fn temporary_folder(&self) -> Result<PathBuf> {
        let folder = self.variables.get("TMPDIR").map_or("/tmp", String::as_str);
        let found = self.root.path(folder).canonicalize();
        found.with_context(|| format!("{folder} is read-only"))
    }
}

impl Pod {
    pub(super) fn new(name: String, owner: Value) -> Result<Self> {
        let spec = &owner["spec"]["template"]["spec"];
        check_is_restricted(spec).with_context(|| format!("the namespace refuses {name}"))?;
        Ok(Self {
            image: Image::of(text(&spec["containers"][0]["image"]))?,
            port: Port::reserve()?,
            name,
            owner,
        })
    }

    pub(super) fn labels(&self) -> &Value {
        &self.owner["spec"]["template"]["metadata"]["labels"]
    }

    fn spec(&self) -> &Value {
        &self.owner["spec"]["template"]["spec"]
    }

    fn container_spec(&self) -> &Value {
        &self.spec()["containers"][0]
    }

    fn own_address(&self) -> String {
        format!("{POD_IP}:{}", self.port.number())
    }

    /// The address of the container's port with this name.
    pub(super) fn address(&self, port: &Value) -> Result<String> {
        let found = items(&self.container_spec()["ports"]).find(|one| one["name"] == *port);
        let number = &found.with_context(|| format!("no port {port}"))?["containerPort"];
        let mut values = self.image.variables.values();
        ensure!(
            values.any(|value| *value == format!("[::]:{number}")),
            "{} does not listen on port {number}",
            self.name
        );
        Ok(self.own_address())
    }

    /// `kind` is `readinessProbe` or `livenessProbe`.
    pub(super) fn probe_url(&self, kind: &str) -> Result<String> {
        let get = &self.container_spec()[kind]["httpGet"];
        let scheme = get["scheme"].as_str().unwrap_or("HTTP").to_lowercase();
        let address = self.address(&get["port"])?;
        Ok(format!("{scheme}://{address}{}", text(&get["path"])))
    }

    /// Only the volumes of claims keep what an earlier container of this pod has written.
    pub(super) fn container(
        &self,
        app: &Application,
        manifests: &Manifests,
        names: &Names,
    ) -> Result<Container> {
        let root = Root::new(app, &self.name)?;
        for mount in items(&self.container_spec()["volumeMounts"]) {
            let volume = self.volume(app, manifests, &mount["name"])?;
            root.mount(&volume, text(&mount["mountPath"]))?;
        }
        let declared = self.declared_variables(manifests)?;
        let arguments = items(&self.container_spec()["args"]);
        let mut command = Vec::from_iter(arguments.map(|word| expand(text(word), &declared)));
        if command.is_empty() {
            command.clone_from(&self.image.command);
        }
        let mut variables = self.image.variables.clone();
        variables.extend(declared);
        for value in variables.values_mut() {
            *value = self.with_local_addresses(value, names);
        }
        Ok(Container {
            root,
            variables,
            folder: self.image.folder.clone(),
            command,
        })
    }

    fn volume(&self, app: &Application, manifests: &Manifests, name: &Value) -> Result<PathBuf> {
        let mut templates = items(&self.owner["spec"]["volumeClaimTemplates"]);
        if templates.any(|claim| claim["metadata"]["name"] == *name) {
            return Ok(claims(app).join(format!("{}-{}", text(name), self.name)));
        }
        let volume = items(&self.spec()["volumes"]).find(|one| one["name"] == *name);
        let volume = volume.with_context(|| format!("no volume {name}"))?;
        if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
            manifests.get("PersistentVolumeClaim", claim)?;
            return Ok(claims(app).join(claim));
        }
        if let Some(secret) = volume["secret"]["secretName"].as_str() {
            let folder = secret_folder(app, secret);
            ensure!(folder.is_dir(), "no Secret {secret}");
            return Ok(folder);
        }
        if let Some(map) = volume["configMap"]["name"].as_str() {
            let folder = tempfile::tempdir_in(app.folder())?.keep();
            let files = manifests.get("ConfigMap", map)?["data"].as_object();
            for (file, content) in files.into_iter().flatten() {
                fs::write(folder.join(file), text(content))?;
            }
            return Ok(folder);
        }
        ensure!(volume["emptyDir"].is_object(), "unknown volume: {volume}");
        Ok(tempfile::tempdir_in(app.folder())?.keep())
    }

    fn declared_variables(&self, manifests: &Manifests) -> Result<Variables> {
        let mut variables = Variables::new();
        for source in items(&self.container_spec()["envFrom"]) {
            if source["secretRef"]["optional"] == true {
                continue;
            }
            let map = manifests.get("ConfigMap", text(&source["configMapRef"]["name"]))?;
            variables.extend(serde_json::from_value::<Variables>(map["data"].clone())?);
        }
        for variable in items(&self.container_spec()["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                None => expand(text(&variable["value"]), &variables),
                Some("metadata.name") => self.name.clone(),
                Some("spec.nodeName") => format!("node-of-{}", self.name),
                Some(field) => bail!("unknown field: {field}"),
            };
            variables.insert(text(&variable["name"]).to_owned(), value);
        }
        Ok(variables)
    }

    /// Replaces the address to listen on, and each name that the cluster resolves.
    fn with_local_addresses(&self, value: &str, names: &Names) -> String {
        if value.starts_with("[::]:") {
            return self.own_address();
        }
        let resolved = value.split(',').map(|url| {
            let name = url.split_once("://").map_or(url, |(_, name)| name);
            match names.get(name) {
                Some(proxy) => url.replace(name, &proxy.address.to_string()),
                None => url.to_owned(),
            }
        });
        Vec::from_iter(resolved).join(",")
    }
}

/// The folder with the volume of each claim.
pub(super) fn claims(app: &Application) -> PathBuf {
    app.folder().join("claims")
}

pub(super) fn secret_folder(app: &Application, name: &str) -> PathBuf {
    app.folder().join("secrets").join(name)
}

/// Replaces each `$(NAME)`. Like Kubernetes, it leaves unknown names as they are.
fn expand(text: &str, variables: &Variables) -> String {
    let mut text = text.to_owned();
    for (name, value) in variables {
        text = text.replace(&format!("$({name})"), value);
    }
    text
}

/// Checks the fields that a pod must set for the level `restricted` of the Pod Security Standards.
fn check_is_restricted(spec: &Value) -> Result<()> {
    let of_pod = &spec["securityContext"];
    ensure!(of_pod["runAsNonRoot"] == true);
    ensure!(of_pod["seccompProfile"]["type"] == "RuntimeDefault");
    for container in items(&spec["containers"]) {
        let of_container = &container["securityContext"];
        ensure!(of_container["allowPrivilegeEscalation"] == false);
        ensure!(of_container["capabilities"]["drop"] == json!(["ALL"]));
    }
    Ok(())
}
