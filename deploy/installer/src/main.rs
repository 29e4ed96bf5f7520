//! The logic of the installation on one machine. `deploy/compose/up.sh` runs these commands in containers, in this order, with
//! the folder `config` as their working directory:
//!
//! | command | reads | prints |
//! |---|---|---|
//! | `check` | `.env` | the names of its variables, and below them a line for each own program. This needs no other program, so it comes before the long build |
//! | `configure FOLDER NAMES` | these variables, and a backup | the plan on one line, and then `compose.override.yaml` |
//! | `steps APPLIED` | the plan, and what Docker knows | one step on each line |
//!
//! Only this file and `configure.rs` do input and output.

use std::{
    env, fs,
    io::{self, Read as _},
    path::Path,
    process::ExitCode,
};

use anyhow::{Context as _, Result, anyhow, bail};

mod configure;
mod docker;
mod env_file;
mod fingerprint;
mod installation;
mod own_program;
mod servers;
mod steps;
mod values;

/// Files in deeper folders of `config` are not read. This also ends a loop of symbolic links.
const MAX_DEPTH: usize = 8;

fn main() -> ExitCode {
    let args = Vec::from_iter(env::args().skip(1));
    let result = match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["check"] => check(),
        ["configure", folder, names] => configure::run(Path::new(folder), names, &read_config()),
        ["steps", applied] => plan_steps(applied),
        _ => Err(anyhow!("run deploy/compose/up.sh instead of this program")),
    };
    match result {
        Ok(output) => {
            println!("{output}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(2)
        }
    }
}

fn check() -> Result<String> {
    if fs::read_dir(".").is_err() {
        bail!("the containers cannot read the folder config: let the group 10001 read it");
    }
    let mut content = Vec::new();
    io::stdin().read_to_end(&mut content)?;
    let open = |name: &str| fs::read(name).map(drop).map_err(|error| error.kind());
    values::check(&content, &open)
        .map_err(|errors| anyhow!(".env has errors:\n  - {}", errors.join("\n  - ")))
}

fn plan_steps(applied: &str) -> Result<String> {
    let (plan, compose, containers, images) =
        serde_json::from_reader(io::stdin().lock()).context("unexpected output of Docker")?;
    let docker = docker::DockerFacts {
        compose,
        containers,
        images,
    };
    let config = read_config();
    let targets = fingerprint::targets(&plan, &docker, &config)?;
    let steps = steps::plan(&plan, &targets, docker.containers(applied));
    Ok(Vec::from_iter(steps.iter().map(ToString::to_string)).join("\n"))
}

/// The files in `config`, except those that the programs cannot read either.
fn read_config() -> installation::Files {
    let mut files = installation::Files::new();
    let mut folders = vec![Path::new(".").to_owned()];
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
        {
            if path.is_dir() && path.iter().count() < MAX_DEPTH {
                folders.push(path);
            } else if path.is_file()
                && let Ok(content) = fs::read(&path)
            {
                files.insert(path.to_string_lossy()["./".len()..].to_owned(), content);
            }
        }
    }
    files
}
