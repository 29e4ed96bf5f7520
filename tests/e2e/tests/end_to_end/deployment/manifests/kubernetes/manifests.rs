//! Renders `deploy/kubernetes` with kubectl, and reads what the images add to a container.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::deployment::manifests::{project_path, root::Variables};

/// The objects that `kubectl apply -k` would send.
pub(super) struct Manifests(Vec<Value>);

impl Manifests {
    /// Renders a copy of the shipped folder, in whose `kustomization.yaml` each text of `edits` is replaced.
    pub(super) async fn edited(copy: &Path, edits: &[(&str, String)]) -> Result<Self> {
        let mut cp = Command::new("cp");
        cp.arg("-R")
            .arg(project_path("deploy/kubernetes/."))
            .arg(copy);
        ensure!(cp.status().await?.success());
        let file = copy.join("kustomization.yaml");
        let mut text = fs::read_to_string(&file)?;
        for (old, new) in edits {
            ensure!(text.contains(old), "kustomization.yaml lacks {old}");
            text = text.replace(old, new);
        }
        fs::write(file, text)?;
        Self::render(copy).await
    }

    pub(super) async fn render(folder: &Path) -> Result<Self> {
        // `kubectl kustomize` prints only YAML. Neither command contacts a cluster.
        let line = "kubectl kustomize . | kubectl annotate --local -f - -o json rendered=true";
        let output = Command::new("bash")
            .args(["-o", "pipefail", "-c", line])
            .env("KUBECONFIG", "/dev/null")
            .current_dir(folder)
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "{}\nthis test needs kubectl: PATH=$(scripts/fetch.sh kubectl):$PATH",
            String::from_utf8_lossy(&output.stderr)
        );
        let objects = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        Ok(Self(objects.collect::<Result<_, _>>()?))
    }

    pub(super) fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |object| object["kind"] == kind)
    }

    pub(super) fn get(&self, kind: &str, name: &str) -> Result<&Value> {
        let found = self.all(kind).find(|one| one["metadata"]["name"] == name);
        found.with_context(|| format!("there is no {kind} {name}"))
    }
}

/// What the `Dockerfile` sets for a target.
#[derive(Default)]
pub(super) struct Image {
    pub(super) variables: Variables,
    pub(super) folder: String,
    pub(super) command: Vec<String>,
}

impl Image {
    /// `reference` is like `registry.example.com/shared-state:0.8.0-notifier`.
    pub(super) fn of(reference: &str) -> Result<Self> {
        let (_, target) = reference
            .split_once(&format!(":{}-", common::RELEASE))
            .with_context(|| format!("the image {reference} has no tag of this release"))?;
        Self::of_stage(&fs::read_to_string(project_path("Dockerfile"))?, target)
    }

    fn of_stage(dockerfile: &str, name: &str) -> Result<Self> {
        let Some((before, after)) = dockerfile.split_once(&format!(" AS {name}\n")) else {
            return Ok(Self::default());
        };
        let (_, parent) = before.rsplit_once("FROM ").context("no FROM")?;
        let mut image = Self::of_stage(dockerfile, parent)?;
        for line in after.lines().take_while(|line| !line.starts_with("FROM ")) {
            match line.split_once(' ') {
                Some(("ENV", pairs)) => image.set(pairs),
                Some(("WORKDIR", folder)) => folder.clone_into(&mut image.folder),
                Some(("CMD", words)) => image.command = serde_json::from_str(words)?,
                _ => {}
            }
        }
        Ok(image)
    }

    fn set(&mut self, pairs: &str) {
        for (name, value) in pairs.split(' ').filter_map(|pair| pair.split_once('=')) {
            self.variables.insert(name.to_owned(), value.to_owned());
        }
    }
}

/// The items of a list that may be missing.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The text of a field; empty if it is missing.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

pub(super) fn selects(selector: &Value, labels: &Value) -> bool {
    let mut wanted = selector.as_object().into_iter().flatten();
    wanted.all(|(name, value)| labels[name] == *value)
}
