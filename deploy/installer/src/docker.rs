//! Reads what `docker compose config` and `docker inspect` print.

use serde_json::Value;

use crate::{env_file::Variables, servers::Servers};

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
    /// Does it use another Kafka or registry than a new container of its service would?
    pub(crate) has_other_servers: bool,
}

impl DockerFacts {
    /// Leaves out those of `docker compose run`. Each line of `applied` has the id of a container and its fingerprint.
    pub(crate) fn containers(&self, applied: &str) -> Vec<Container> {
        let read = |one: &Value| {
            let (id, labels) = (one["Id"].as_str()?, &one["Config"]["Labels"]);
            let fingerprint = applied.lines().find_map(|line| line.strip_prefix(id));
            let service = labels["com.docker.compose.service"].as_str()?;
            // A container that was started from our image without compose has the image's labels, but not this one.
            (labels["com.docker.compose.oneoff"] == "False").then_some(Container {
                id: id.to_owned(),
                service: service.to_owned(),
                is_running: one["State"]["Status"] == "running",
                fingerprint: fingerprint.map(|text| text.trim().to_owned()),
                has_other_servers: self
                    .servers_of(service)
                    .is_some_and(|wanted| !wanted.are_same_as(&servers_in(one))),
            })
        };
        self.containers.iter().filter_map(read).collect()
    }

    /// `None` if compose has no variables for the service.
    fn servers_of(&self, service: &str) -> Option<Servers> {
        let environment = self.compose["services"][service]["environment"].as_object()?;
        let pairs = environment
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        Some(Servers::of(&Variables(pairs.collect())))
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

/// The servers in the environment of a container.
fn servers_in(container: &Value) -> Servers {
    let lines = container["Config"]["Env"].as_array().into_iter().flatten();
    let pairs = lines.filter_map(|line| line.as_str()?.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Servers::of(&Variables(pairs.collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_on_another_kafka_is_recognised() {
        let container = |(service, kafka): (&str, &str)| {
            let labels = json!({"com.docker.compose.oneoff": "False", "com.docker.compose.service": service});
            json!({"Id": "1", "Config": {"Labels": labels, "Env": [format!("KAFKA_BOOTSTRAP={kafka}")]}})
        };
        let all = [
            ("notifier", "kafka:19092"),
            ("notifier", "a:1"),
            ("gone", "c:1"),
        ];
        let docker = DockerFacts {
            compose: json!({"services": {"notifier": {"environment": {"KAFKA_BOOTSTRAP": "a:1,b:1"}}}}),
            containers: all.map(container).into(),
            images: Vec::new(),
        };
        let found = docker
            .containers("")
            .into_iter()
            .map(|one| one.has_other_servers);
        assert_eq!(Vec::from_iter(found), [true, false, false]);
    }
}
