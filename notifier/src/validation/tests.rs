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

#[test]
fn suspicious_settings_are_accepted_with_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let route = "name = 'a'\nrecipients = ['a@localhost']\ntime_zone = 'Lost/City'\nobjects = []";
    std::fs::write(file.path(), format!("[[routes]]\n{route}")).unwrap();
    let routes = format!("--routes={}", file.path().display());
    let cases: [(&[&str], &[&str]); 9] = [
        (&["--to=a@example.com"], &["from notifier@localhost"]),
        (&["--to=a@example.com", "--from=b@example.com"], &[]),
        (
            &[
                "--to=a@example.com",
                "--smtp-user=b@example.com",
                "--smtp-password=c",
            ],
            &[],
        ),
        (
            &[
                "--to=a@example.com",
                "--smtp-user=AKIA1",
                "--smtp-password=c",
            ],
            &["set --from"],
        ),
        (
            &["--to=a@localhost", "--smtp-url=smtp+starttls://a:465"],
            &["needs smtps://"],
        ),
        (
            &["--to=a@localhost", "--smtp-url=smtps://a:587"],
            &["needs smtp+starttls://"],
        ),
        (&["--to=root@localhost,webhook+https://a.example"], &[]),
        (
            &["--to=a@localhost", "--time-zone=Lost/Town"],
            &["Lost/Town"],
        ),
        (&[&routes], &["route \"a\": objects is empty", "Lost/City"]),
    ];
    for (args, expected) in cases {
        let args = ["notifier"].iter().chain(args).map(Into::into);
        let config: Config = try_parse(args.collect()).unwrap();
        let warnings = config.warnings(&config.routes().unwrap());
        let is_right = warnings.iter().zip(expected).all(|(a, b)| a.contains(b));
        assert!(is_right && warnings.len() == expected.len(), "{warnings:?}");
        assert_eq!(config.zone(Some("Lost/City")), TimeZone::UTC);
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

#[test]
fn a_misspelt_application_gets_a_warning() {
    let text = "[[routes]]\nname = 'r'\nrecipients = ['a@localhost']\napplications = ['a', 'bb']";
    let routes = Routes::new(routes::tests::parse(text).unwrap());
    let expected = [
        "route \"r\": this notifier has no application \"bb\"",
        "no route reports outages of b: add `outages = true` to one",
    ];
    assert_eq!(
        settings("--applications=a=a,b=b")
            .unwrap()
            .warnings(&routes),
        expected
    );
}
