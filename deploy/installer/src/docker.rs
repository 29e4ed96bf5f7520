//! Reads what `docker compose config` and `docker inspect` print.

use serde_json::Value;

pub(crate) struct DockerFacts {
    pub(crate) compose: Value,
    pub(crate) containers: Vec<Value>,
    pub(crate) images: Vec<Value>,
}

#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) service: String,
    pub(crate) is_running: bool,
    /// Of the settings that it was started with; `None` if `up.sh` has not started it.
    pub(crate) fingerprint: Option<String>,
}

impl DockerFacts {
    /// Leaves out those of `docker compose run`. Each line of `applied` has the id of a container and its fingerprint.
    pub(crate) fn containers(&self, applied: &str) -> Vec<Container> {
        let read = |one: &Value| {
            let (id, labels) = (one["Id"].as_str()?, &one["Config"]["Labels"]);
            let fingerprint = applied.lines().find_map(|line| line.strip_prefix(id));
            // A container that was started from our image without compose has the image's labels, but not this one.
            (labels["com.docker.compose.oneoff"] == "False").then_some(Container {
                id: id.to_owned(),
                service: labels["com.docker.compose.service"].as_str()?.to_owned(),
                is_running: one["State"]["Status"] == "running",
                fingerprint: fingerprint.map(|text| text.trim().to_owned()),
            })
        };
        self.containers.iter().filter_map(read).collect()
    }

    /// What the image of a service consists of. Its id can change with each build.
    pub(crate) fn image_of(&self, service: &str) -> Option<[&Value; 3]> {
        let built = format!("{}-{service}", self.compose["name"].as_str()?);
        let name = self.compose["services"][service]["image"]
            .as_str()
            .unwrap_or(&built);
        // Some engines put a registry before the name.
        let short = |name: &str| {
            Some(
                name.rsplit('/')
                    .next()?
                    .trim_end_matches(":latest")
                    .to_owned(),
            )
        };
        let image = self.images.iter().find(|image| {
            let mut tags = image["RepoTags"].as_array().into_iter().flatten();
            tags.any(|tag| tag.as_str().and_then(short) == short(name))
        })?;
        Some([
            &image["RootFS"]["Layers"],
            &image["Config"]["Env"],
            &image["Config"]["Cmd"],
        ])
    }
}
