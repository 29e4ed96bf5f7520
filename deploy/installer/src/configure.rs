//! Lets both programs check their settings, and sends the test mail. Only if all of that succeeds, it writes the files that the
//! running programs read.
//!
//! Besides the variables of `.env`, `up.sh` sets these:
//!
//! | | |
//! |---|---|
//! | `SETUP_FOLDER` | its own folder |
//! | `SETUP_IS_OWNER` | if it knows that the installation belongs to that folder |
//! | `SETUP_RESTORES` | if the standard input is a backup |
//! | `SETUP_CHANGES_SERVERS` | for `--change-servers` |
//! | `SETUP_HAS_OVERRIDE` | if the user has written a `compose.override.yaml` |
//! | `SETUP_SKIPS_TEST` | for `--no-test-mail` |
//! | `SETUP_OWN_PROGRAMS` | a line for each own program: the prefix of its variables, and its output of `validate --json` |

use std::{
    env,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use flate2::read::MultiGzDecoder;
use tempfile::{NamedTempFile, TempDir};

use crate::{
    env_file::Variables,
    installation::{self, Description, Files, Installation, Plan, environment_of, prefix_of, text},
    own_program::OwnProgram,
    servers::{self, Servers},
};

/// The files that are written, each after those that it names.
const GENERATED: [&str; 7] = [
    "instances.token",
    "access.toml",
    "notifier.toml",
    "upstreams.conf",
    "owner",
    servers::NOTE,
    "tested",
];
const BCRYPT_COST: u32 = 10;
/// The header of a backup names its application within this many bytes.
const HEADER_BYTES: u64 = 1_000;

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn is_set(name: &str) -> bool {
    !variable(name).is_empty()
}

fn read_generated(folder: &Path) -> Files {
    let read = |name: &str| Some((name.to_owned(), fs::read(folder.join(name)).ok()?));
    GENERATED.into_iter().filter_map(read).collect()
}

/// `names` are those of the variables in `.env`. Returns the plan, and below it the content of `compose.override.yaml`.
pub(crate) fn run(generated: &Path, names: &str, config: &Files) -> Result<String> {
    let variables = Variables(
        names
            .split_whitespace()
            .map(|name| (name.to_owned(), variable(name)))
            .collect(),
    );
    let (previous, folder) = (read_generated(generated), variable("SETUP_FOLDER"));
    if !is_set("SETUP_IS_OWNER") {
        installation::check_owner(&variables, &previous, &folder)?;
    }
    let servers = Servers::of(&variables);
    if !is_set("SETUP_CHANGES_SERVERS") {
        servers.check_unchanged(&previous)?;
    }
    let draft = Draft {
        folder: TempDir::new()?,
        variables: &variables,
    };
    draft.write("owner", &(folder + "\n"))?;
    draft.write(servers::NOTE, &serde_json::to_string(&servers)?)?;
    draft.write_logins(&previous)?;
    let installation = Installation::new(variables.clone(), |entry| draft.describe(entry))?;
    draft.write("notifier.toml", &installation.notifier_settings())?;
    draft.write("upstreams.conf", &installation.upstreams())?;
    let notifier = draft
        .validate(draft.program("notifier"))
        .context("check the settings of the notifier")?;
    let mut plan = installation.plan(&notifier, config, &previous)?;
    let services = installation.compose_override(is_set("SETUP_HAS_OVERRIDE"))?;
    if is_set("SETUP_RESTORES") {
        draft.plan_restore(&installation, &mut plan)?;
    }
    if !is_set("SETUP_SKIPS_TEST") {
        draft.send_test(&previous)?;
    }
    draft
        .publish(generated)
        .context("cannot write the settings")?;
    eprintln!("the settings are valid");
    Ok(format!("{}\n{services}", serde_json::to_string(&plan)?))
}

/// The new files, while they are checked.
struct Draft<'v> {
    folder: TempDir,
    variables: &'v Variables,
}

impl Draft<'_> {
    fn write(&self, name: &str, content: &str) -> io::Result<()> {
        fs::write(self.folder.path().join(name), content)
    }

    fn write_logins(&self, previous: &Files) -> Result<()> {
        let mut random = [0; 24];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        self.write(
            "instances.token",
            &text(previous, "instances.token").unwrap_or_else(|| installation::hex(&random)),
        )?;
        let own = match fs::read(Path::new("access.toml")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.context("cannot read config/access.toml")?,
        };
        let own = String::from_utf8(own).context("save config/access.toml in UTF-8")?;
        let hash = bcrypt::hash(self.variables.get("ADMIN_PASSWORD"), BCRYPT_COST)?;
        Ok(self.write(
            "access.toml",
            &installation::access_file(self.variables, &own, &hash)?,
        )?)
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(name);
        command.env("ACCESS_FILE", self.folder.path().join("access.toml"));
        command.env("NOTIFIER_CONFIG", self.folder.path().join("notifier.toml"));
        command
    }

    fn service(&self, entry: &str) -> Command {
        let mut command = self.program("state-service");
        command.envs(environment_of(entry, self.variables));
        command
    }

    /// Lets the program of a scenario check its settings. `up.sh` has done that for an own program.
    fn describe(&self, entry: &str) -> Result<Description> {
        if OwnProgram::of(entry).is_none() {
            let description = self.validate(self.service(entry));
            return description.with_context(|| format!("check the settings of {entry}"));
        }
        let lines = variable("SETUP_OWN_PROGRAMS");
        let beginning = prefix_of(entry) + " ";
        let json = lines.lines().find_map(|line| line.strip_prefix(&beginning));
        serde_json::from_str(json.unwrap_or_default()).with_context(|| {
            format!("{entry} does not answer `state-service validate --json` like a scenario")
        })
    }

    fn validate(&self, mut program: Command) -> Result<Description> {
        let output = program.args(["validate", "--json"]).output()?;
        let access = self.folder.path().join("access.toml");
        let said = String::from_utf8_lossy(&output.stderr)
            .replace(&*access.to_string_lossy(), "config/access.toml");
        ensure!(output.status.success(), "{}", said.trim_end());
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Finds the service that the backup is for, and lets the shipped program check the file.
    fn plan_restore(&self, installation: &Installation, plan: &mut Plan) -> Result<()> {
        let path = self.folder.path().join("backup.jsonl");
        io::copy(&mut io::stdin(), &mut File::create(&path)?)?;
        let mut beginning = Vec::new();
        if MultiGzDecoder::new(File::open(&path)?)
            .take(HEADER_BYTES)
            .read_to_end(&mut beginning)
            .is_err()
        {
            File::open(&path)?
                .take(HEADER_BYTES)
                .read_to_end(&mut beginning)?;
        }
        let scenario = installation.scenario_of_backup(&beginning)?;
        plan.restores = Some(scenario.service.clone());
        plan.checks_backup = OwnProgram::of(&scenario.entry).is_some();
        if plan.checks_backup {
            return Ok(());
        }
        let checked = self
            .service(&scenario.entry)
            .arg("import")
            .arg(path)
            .arg("--check")
            .stdout(io::stderr())
            .status()?;
        ensure!(checked.success(), "the backup cannot be restored");
        Ok(())
    }

    fn send_test(&self, previous: &Files) -> Result<()> {
        let routes = fs::read(self.variables.get("NOTIFIER_ROUTES")).unwrap_or_default();
        let fingerprint = installation::delivery_fingerprint(self.variables, &routes);
        if text(previous, "tested").as_ref() == Some(&fingerprint) {
            return Ok(());
        }
        eprintln!("sending a test to each recipient");
        ensure!(
            self.program("notifier")
                .arg("test")
                .stdout(io::stderr())
                .status()?
                .success(),
            "the test was not accepted: correct the settings as it says (a flag such as --smtp-url is SMTP_URL in .env), or start without \
             a test by ./up.sh --no-test-mail"
        );
        Ok(self.write("tested", &fingerprint)?)
    }

    /// Neither a running program nor one that starts after a power cut may see half of a file.
    fn publish(&self, generated: &Path) -> Result<()> {
        let files = read_generated(self.folder.path());
        for (name, content) in GENERATED
            .iter()
            .filter_map(|name| files.get_key_value(*name))
        {
            let mut file = NamedTempFile::new_in(generated)?;
            file.write_all(content)?;
            file.as_file().sync_all()?;
            file.persist(generated.join(name))?;
        }
        Ok(File::open(generated)?.sync_all()?)
    }
}
