use super::*;
use crate::env_file::EnvFile;

const ENV: &str = "
    SCENARIO=site-down, address-ban, rules/My.site.toml, folder:../../../bots, image:example.com/intrusion:1.0
    INTRUSION__QUORUM=1
    MY_SITE__QUORUM=3
    PUBLIC_URL=https://vote.example.com
    NOTIFIER_FROM=Alerts <alerts@example.com>
    SMTP_URL=smtp://mail
    ADMIN_USER=ann
    AGENT_TOKENS=berlin:0123456789abcdef, paris:fedcba9876543210";

fn program(id: &str, variables: &str) -> Description {
    Description {
        application_id: id.to_owned(),
        variables: variables.split(' ').map(str::to_owned).collect(),
    }
}

fn installation(more: &str) -> Result<Installation> {
    let variables = EnvFile::parse(format!("{ENV}\n{more}").as_bytes())
        .unwrap()
        .variables;
    Installation::new(variables, |entry| {
        let name = OwnProgram::of(entry).map_or(entry, OwnProgram::name);
        Ok(program(
            name.trim_start_matches("rules/").trim_end_matches(".toml"),
            "QUORUM",
        ))
    })
}

fn plan(more: &str, previous: &str) -> Result<Plan> {
    let config = Files::from([("routes.toml".to_owned(), b"key = '${PAGER_KEY}'".to_vec())]);
    let previous = Files::from([("notifier.toml".to_owned(), previous.into())]);
    installation(more)?.plan(&program("", "NOTIFIER_FROM SMTP_URL"), &config, &previous)
}

#[test]
fn the_files_are_as_checked_in() {
    let all = installation("").unwrap();
    let files = [
        (
            "access.toml",
            access_file(&all.variables, "# mine", "HASH").unwrap(),
        ),
        ("notifier.toml", all.notifier_settings()),
        ("upstreams.conf", all.upstreams()),
        (
            "compose.override.yaml",
            all.compose_override(false).unwrap(),
        ),
        ("the plan", format!("{:#}", json!(plan("", "").unwrap()))),
    ];
    let shown = files
        .map(|(name, content)| format!("--- {name}\n{content}\n"))
        .concat();
    expect_test::expect_file!["../../golden/files.txt"].assert_eq(&shown);
}

/// The values are from `cksum` and `sha256sum`, as release 0.5 has called them.
#[test]
fn an_upgrade_keeps_the_ports_and_sends_no_test() {
    let all = installation("").unwrap();
    assert_eq!(
        all.scenarios[1].address(),
        "state-service-address-ban:18491"
    );
    assert_eq!(
        delivery_fingerprint(&all.variables, b"routes"),
        "4d854ea76183acb3259ff9c3119a53632382011249e90a5ffcdf4f32175184bd\n"
    );
}

/// Users have copied this file to `.env`, and filled in its empty values.
#[test]
fn the_first_env_file_keeps_its_meaning() {
    let file = EnvFile::parse(include_bytes!("../../../../tests/data/0.4/example.env")).unwrap();
    assert!(file.errors.is_empty(), "{:?}", file.errors);
    assert_eq!(file.variables.get("PUBLISH_AT"), "127.0.0.1:8080");
    assert!(!file.variables.has("ADMIN_PASSWORD"));
    let all = Installation::new(file.variables, |entry| Ok(program(entry, ""))).unwrap();
    assert_eq!(all.scenarios[0].id(), "site-down");
}

/// With another name or mount point, Kafka would start without the data of an existing installation.
#[test]
fn kafka_keeps_the_volume_of_the_first_installations() {
    let compose = include_str!("../../../compose/compose.yaml");
    assert!(compose.contains("\nname: shared-state-prod\n"));
    assert!(compose.contains(r#""kafka:/var/lib/kafka/data""#));
}

#[test]
fn a_plan_is_refused_or_says_whether_the_first_scenario_is_new() {
    for (more, previous, expected) in [
        (
            "PAGER_KEY=1\nHTTPS_PROXY=a\nCOMPOSE_PROJECT_NAME=b",
            "",
            "false",
        ),
        ("", "application-id = \"site-down\"", "false"),
        ("", "applications = [\"site-slow=http://a\", ]", "true"),
        (
            "",
            "applications = [\"address-ban=http://a\"]",
            "keep address-ban as the first",
        ),
        (
            "PAGER=1\nSITE_SLOW__QUORUM=1",
            "",
            "PAGER SITE_SLOW__QUORUM;",
        ),
        ("QUORUM=1", "", "such as SITE_DOWN__QUORUM"),
        ("SCENARIO=a,b.c,B-c", "", "two scenarios"),
    ] {
        let said = plan(more, previous).map_or_else(
            |error| error.to_string(),
            |plan| plan.replaces_first.to_string(),
        );
        assert!(said.contains(expected), "{more} after {previous}: {said}");
    }
}
