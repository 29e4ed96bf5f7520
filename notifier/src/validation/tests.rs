use common::process::config::{ConfigError, try_parse};

use super::*;
use crate::config::api_url;

fn errors(args: &[&str]) -> Vec<String> {
    let args = std::iter::once("notifier").chain(args.iter().copied());
    match try_parse::<Config>(args.map(Into::into).collect()) {
        Ok(_) => Vec::new(),
        Err(ConfigError::Invalid(errors)) => errors,
        Err(ConfigError::Clap(error)) => panic!("{error}"),
    }
}

#[test]
fn reports_all_errors_at_once() {
    assert_eq!(errors(&["--to", "a@example.com"]), Vec::<String>::new());
    assert_eq!(
        errors(&[]),
        ["there are no recipients: give --to or --routes"]
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "[[routes]]\nname = \"a\"\nrecipients = []").unwrap();
    let routes = file.path().display().to_string();
    let all = errors(&[
        "--routes",
        &routes,
        "--retry-pause",
        "0s",
        "--replication-factor",
        "0",
        "--smtp-user",
        "me",
        "--smtp-url",
        "smtp://mail.example.com",
    ]);
    assert_eq!(all.len(), 5, "{all:#?}");
    let all = errors(&[
        "--to",
        "nobody",
        "--smtp-url",
        "http://x",
        "--listen",
        "here",
    ]);
    assert_eq!(all.len(), 3, "{all:#?}");
}

#[test]
fn links_in_mails_have_a_protocol() {
    let cases = [
        ("states.example.com", Some("http://states.example.com")),
        ("localhost:8080", Some("http://localhost:8080")),
        ("https://a.example/b", Some("https://a.example/b")),
        ("ftp://a.example", None),
        ("http://", None),
        ("https://a.example/?token=s3cret", None),
        ("https://me:123/s3cret@a.example", None),
    ];
    for (text, expected) in cases {
        assert_eq!(api_url(text).ok().as_deref(), expected, "{text}");
    }
}

#[test]
fn kafka_settings_are_checked_as_the_journal_uses_them() {
    let with = |setting| errors(&["--to", "a@example.com", "--kafka", setting]);
    assert_eq!(with("enable.idempotence=false").len(), 1);
    // A transaction of the journal ends after 60 s, so this setting has no effect on it.
    assert_eq!(with("delivery.timeout.ms=120000"), Vec::<String>::new());
}

#[test]
fn a_display_name_may_have_a_comma() {
    let parsed = |args: &[&str]| {
        let args = std::iter::once("notifier").chain(args.iter().copied());
        let config: Config = try_parse(args.map(Into::into).collect()).unwrap();
        let to = config.to.into_iter();
        let named = to.map(|to| match to {
            Receiver::Mail(to) => (to.name.unwrap_or_default(), to.email.to_string()),
            other => panic!("{other}"),
        });
        named.collect::<Vec<_>>()
    };
    let both = [
        ("Desk, Shops".to_owned(), "shops@example.com".to_owned()),
        (String::new(), "b@example.com".to_owned()),
    ];
    let list = "\"Desk, Shops\" <shops@example.com>, b@example.com";
    assert_eq!(parsed(&["--to", list]), both);
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "to = ['Desk, Shops <shops@example.com>', 'b@example.com']";
    std::fs::write(file.path(), text).unwrap();
    let path = file.path().display().to_string();
    assert_eq!(parsed(&["--config", &path]), both);
    std::fs::write(file.path(), "to = 'a@example.com, b@example.com'").unwrap();
    assert_eq!(parsed(&["--config", &path]).len(), 2);
}

/// The errors of a notifier with these flags, or else its notes. `route` has the keys of a route, if there is one.
fn findings(flags: &str, route: Option<&str>) -> Result<Vec<String>, Vec<String>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut args = vec!["notifier".into()];
    args.extend(flags.split_whitespace().map(Into::into));
    if let Some(keys) = route {
        let text = format!("[[routes]]\nname = 'r'\nrecipients = ['a@localhost']\n{keys}");
        std::fs::write(&file, text).unwrap();
        args.extend(["--routes".into(), file.path().into()]);
    }
    match try_parse::<NotifierSettings>(args) {
        Ok(settings) => Ok(settings.notes()),
        Err(ConfigError::Invalid(errors)) => Err(errors),
        Err(ConfigError::Clap(error)) => panic!("{error}"),
    }
}

/// Is there exactly one sentence, which contains `expected`? If that is empty, there must be none.
fn says_only(sentences: &[String], expected: &str) -> bool {
    match sentences {
        [] => expected.is_empty(),
        [only] => !expected.is_empty() && only.contains(expected) && !only.contains("s3cret"),
        _ => false,
    }
}

#[test]
fn settings_that_would_lose_messages_are_errors() {
    for (flags, expected) in [
        ("--to=a@localhost", "--service-url http://"),
        ("--to=a@localhost --service-url=a", ""),
        ("--to=a@localhost --api-url=a", ""),
        ("--to=a@localhost --applications=a=a", ""),
        (
            "--to=a@localhost --api-url=ftp://me:s3cret@a",
            "write http://",
        ),
        ("--to=a@localhost --service-url=a?s3cret", "without ?"),
        ("--api-url=a", "no recipients"),
        ("--api-url=a --to=a@example.com", "--from alerts@"),
        ("--api-url=a --to=a@example.com --from=b@example.com", ""),
        (
            "--api-url=a --to=a@example.com --smtp-user=b@example.com --smtp-password=c",
            "",
        ),
        (
            "--api-url=a --to=a@example.com --smtp-user=AKIA1 --smtp-password=c",
            "--from alerts@",
        ),
        ("--api-url=a --to=webhook+https://a.example", ""),
        (
            "--api-url=a --to=a@localhost --time-zone=Lost/Town",
            "Lost/Town",
        ),
    ] {
        let errors = findings(flags, None).err().unwrap_or_default();
        assert!(says_only(&errors, expected), "{flags}: {errors:?}");
    }
}

#[test]
fn routes_that_would_lose_messages_are_errors() {
    let two = "--applications=a=a,b=b";
    for (flags, keys, expected) in [
        ("--api-url=a", "", ""),
        ("--api-url=a", "objects = ['shop']", "`outages = true`"),
        ("--api-url=a", "after = '15m'", "`outages = true`"),
        ("--api-url=a", "agents = false", "`outages = true`"),
        ("--api-url=a", "outages = false", "`outages = true`"),
        ("--api-url=a", "after = '15m'\noutages = true", ""),
        ("--api-url=a --to=b@localhost", "after = '15m'", ""),
        ("--api-url=a --outage-after=0s", "after = '15m'", ""),
        ("--api-url=a", "time_zone = 'Lost/City'", "Lost/City"),
        ("--api-url=a", "severity = 'page'", "applies only to"),
        (two, "applications = ['a']", "alerting for b stopped"),
        (two, "applications = ['a', 'b', 'bb']", "no \"bb\""),
    ] {
        let errors = findings(flags, Some(keys)).err().unwrap_or_default();
        assert!(says_only(&errors, expected), "{flags} {keys}: {errors:?}");
    }
}

#[test]
fn one_run_names_the_address_the_sender_the_key_and_the_outages() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let route = "name = 'r'\nrecipients = ['a@example.com']\nafter = '5m'\nseverity = 'page'";
    std::fs::write(&file, format!("[[routes]]\n{route}")).unwrap();
    let errors = findings(&format!("--routes={}", file.path().display()), None).unwrap_err();
    assert_eq!(errors.len(), 4, "{errors:#?}");
}

#[test]
fn valid_settings_that_can_surprise_get_a_note() {
    for (flags, expected) in [
        ("--service-url=a --api-url=b", ""),
        ("--api-url=b", "watches the state service at --api-url"),
        ("--applications=a=a --api-url=b", ""),
        (
            "--service-url=a --api-url=me:s3cret@b",
            "leave out the login",
        ),
        (
            "--service-url=a --smtp-url=smtp+starttls://a:465",
            "needs smtps://",
        ),
        (
            "--service-url=a --smtp-url=smtps://a:587",
            "needs smtp+starttls://",
        ),
    ] {
        let notes = findings(flags, Some("")).unwrap();
        assert!(says_only(&notes, expected), "{flags}: {notes:?}");
    }
}

fn settings(flag: &str) -> Result<NotifierSettings, ConfigError> {
    let args = [
        "notifier",
        "--to=a@localhost",
        "--api-url=https://page.example/",
        flag,
    ];
    try_parse(args.map(Into::into).into())
}

#[test]
fn each_application_has_its_service_and_its_links() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "applications = ['b=http://b:1', 'a=a:2']").unwrap();
    for flag in [
        "--applications=b=http://b:1, a=a:2",
        &format!("--config={}", file.path().display()),
    ] {
        let configs = settings(flag).unwrap().configs().into_iter();
        let found = configs.map(|c| [c.application_id, c.service_url.unwrap(), c.api_url.unwrap()]);
        let expected = [
            ["b", "http://b:1", "https://page.example/"],
            ["a", "http://a:2", "https://page.example/scenarios/a/"],
        ];
        assert_eq!(found.collect_vec(), expected);
    }
}

#[test]
fn wrong_applications_and_heartbeats_are_refused_without_their_urls() {
    for (flag, expected) in [
        ("--applications=http://me:s3cret@a", "write ID=URL"),
        ("--applications=a/b=http://a", "an application id is"),
        ("--applications=a=ftp://me:s3cret@a", "write http://"),
        ("--applications=a=a:1,a=b:1", "name a only once"),
        ("--heartbeat-url=ping.example/s3cret", "write https://"),
        ("--heartbeat-url-file=no-such-file", "cannot read"),
        ("--heartbeat-interval=0s", "above 0"),
    ] {
        let said = format!("{:?}", settings(flag).unwrap_err());
        assert!(
            said.contains(expected) && !said.contains("s3cret"),
            "{said}"
        );
    }
}
