use std::io::ErrorKind;

const FILLED_IN: [&str; 7] = [
    "SMTP_URL=smtp+starttls://mail.example.com:587",
    "SMTP_USER=alerts",
    "SMTP_PASSWORD=s3cret",
    "NOTIFIER_FROM=alerts@example.com",
    "NOTIFIER_TO=ann@example.com, Bob <bob@example.com>",
    "ADMIN_PASSWORD=s3cret-s3cret",
    "AGENT_TOKENS=berlin:s3cret0123456789a, paris:s3cret0123456789b",
];

fn example() -> String {
    include_str!("../../../compose/example.env").to_owned()
}

/// The example with all required values. Each line of `changes` replaces the line that begins with the same name.
fn file_with(changes: &str) -> String {
    let mut lines: Vec<_> = example().lines().map(str::to_owned).collect();
    for change in FILLED_IN.into_iter().chain(changes.lines()) {
        lines.retain(|line| line.split('=').next() != change.split('=').next());
        lines.push(change.to_owned());
    }
    lines.join("\n")
}

/// Returns the names of the variables, or the errors.
fn check(content: impl AsRef<[u8]>) -> Result<String, String> {
    let open = |name: &str| match name {
        "mine.toml" => Ok(()),
        "private.toml" => Err(ErrorKind::PermissionDenied),
        _ => Err(ErrorKind::NotFound),
    };
    let checked = super::check(content.as_ref(), &open)
        .map_err(|errors| format!("  - {}", errors.join("\n  - ")));
    assert!(
        !format!("{checked:?}").contains("s3cret"),
        "a secret is shown: {checked:?}"
    );
    checked
}

#[test]
fn all_missing_values_are_named_at_once() {
    let errors = check(example()).unwrap_err();
    let missing = errors
        .lines()
        .filter_map(|line| line.strip_prefix("  - ")?.split_once(" is missing"));
    let missing: Vec<_> = missing.map(|(name, _)| name).collect();
    let expected = [
        "NOTIFIER_TO",
        "SMTP_URL",
        "NOTIFIER_FROM",
        "ADMIN_PASSWORD",
        "AGENT_TOKENS",
    ];
    assert_eq!(missing, expected, "{errors}");
}

#[test]
fn values_that_compose_reads_as_they_look_are_accepted() {
    for change in [
        "SMTP_PASSWORD='s3cret $HOME #1 \"x\"'",
        r"SMTP_PASSWORD='s3cret\'s' # a comment",
        "SMTP_PASSWORD=\"s3cret #1\"",
        "SMTP_PASSWORD=s3cret with spaces#and=ü",
        "SMTP_USER=\nSMTP_PASSWORD=",
        "export QUORUM = 3",
        "SCENARIO=mine.toml   # a comment",
        "SCENARIO=site-down, site-flood ,mine.toml,\nMINE__QUORUM=3",
        "SCENARIO=site-down,folder:../../../intrusion,image:example.com/bots:1",
        "SMTP_USER=a@example.com\nSMTP_PASSWORD=\nNOTIFIER_FROM=\nSMTP_TOKEN_URL=https://login.example.com/token",
        "PUBLISH_AT=[::]:80",
        "KAFKA_BOOTSTRAP=kafka-1.example.com:9093, [2001:db8::1]:9093\nKAFKA_SETTINGS='sasl.username=a;sasl.password=s3cret'",
        "KAFKA_BOOTSTRAP=\nSCHEMA_REGISTRY_URL=https://schemas.example.com/apis/ccompat/v7",
        "NOTIFIER_TO=\nNOTIFIER_ROUTES=mine.toml",
        "NOTIFIER_TO=webhook+https://chat.example.com/a\nSMTP_URL=\nNOTIFIER_FROM=",
    ] {
        let names = check(file_with(change));
        assert!(
            names
                .as_ref()
                .is_ok_and(|names| names.contains("PUBLIC_URL")),
            "{change}: {names:?}"
        );
    }
}

#[test]
fn a_wrong_value_is_named() {
    let misread = "SMTP_PASSWORD has a $, a # or a quote";
    for (change, expected) in [
        ("SMTP_PASSWORD=s3cret$word", misread),
        ("SMTP_PASSWORD=\"s3cret$word\"", misread),
        ("SMTP_PASSWORD=s3cret #1", misread),
        ("SMTP_PASSWORD='s3cret's'", misread),
        ("SMTP_PASSWORD='s3cret", misread),
        ("SMTP_PASSWORD=“s3cret”", misread),
        ("SMTP_PASSWORD=", "SMTP_PASSWORD is missing"),
        ("SMTP_USER=", "SMTP_USER is missing"),
        (" SMTP_USER=again", "SMTP_USER is set twice"),
        ("SMTP_PASSWORD s3cret", "is neither NAME=value"),
        ("SMTP_URL=mail.example.com:587", "SMTP_URL is wrong"),
        ("SMTP_URL=smtp://localhost:25", "host.docker.internal"),
        (
            "SMTP_CA_FILE=ca.pem",
            "SMTP_CA_FILE is not the name of a file",
        ),
        ("SCENARIO=other.toml", "SCENARIO is neither"),
        (
            "SCENARIO=site-down site-flood",
            "separate entries by commas",
        ),
        ("SCENARIO=private.toml", "group 10001"),
        ("SCENARIO=folder:..", "SCENARIO is wrong"),
        ("SMTP_CLIENT_SECRET_FILE=private.toml", "group 10001"),
        ("KAFKA_BOOTSTRAP=kafka.example.com", "write HOST:PORT"),
        (
            "KAFKA_BOOTSTRAP=a:9092,localhost:9092",
            "host.docker.internal",
        ),
        (
            "SCHEMA_REGISTRY_URL=http://127.0.0.1:8081",
            "host.docker.internal",
        ),
        (
            "SCHEMA_REGISTRY_URL=https://a:s3cret@b",
            "SCHEMA_REGISTRY_PASSWORD",
        ),
        ("SITE_DOWN__KAFKA_BOOTSTRAP=a:9092", "share their servers"),
        ("INSTANCES=0", "INSTANCES is wrong"),
        ("SCENARIO=,", "SCENARIO is wrong"),
        ("SITE_DOWN__LISTEN=[::]:1", "is set by the installation"),
        ("PUBLIC_URL=vote.example.com", "PUBLIC_URL is wrong"),
        ("PUBLIC_URL=https://example.com/vote", "PUBLIC_URL is wrong"),
        ("PUBLISH_AT=8080", "PUBLISH_AT is wrong"),
        ("PUBLISH_AT=0.0.0.0:80800", "PUBLISH_AT is wrong"),
        ("ADMIN_USER=a:b", "ADMIN_USER is wrong"),
        ("ADMIN_PASSWORD=s3cret", "ADMIN_PASSWORD is wrong"),
        ("AGENT_TOKENS=s3cret0123456789a", "AGENT_TOKENS is wrong"),
        ("AGENT_TOKENS=berlin:s3cret", "AGENT_TOKENS is wrong"),
        (
            "AGENT_TOKENS=a:s3cret0123456789,b:s3cret0123456789",
            "the same token twice",
        ),
        (
            "ACCESS_FILE=mine.toml",
            "ACCESS_FILE is set by the installation",
        ),
    ] {
        let errors = check(file_with(change)).expect_err(change);
        assert!(errors.contains(expected), "{change}: {errors}");
        assert_eq!(errors.matches("  - ").count(), 1, "{change}: {errors}");
    }
}

#[test]
fn files_from_other_editors_work_or_are_refused_clearly() {
    let file = file_with("SMTP_PASSWORD='s3cret ü'");
    let names = check(&file).unwrap();
    assert_eq!(
        check(format!("\u{feff}{}\r\n", file.replace('\n', "\r\n"))),
        Ok(names)
    );

    let utf_16: Vec<u8> = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin_1: Vec<u8> = file
        .chars()
        .map(|letter| u8::try_from(letter).unwrap())
        .collect();
    for content in [utf_16, latin_1] {
        assert!(check(content).unwrap_err().contains("not in UTF-8"));
    }
    assert!(
        check(file.replace('\n', "\r"))
            .unwrap_err()
            .contains("line ends are CR")
    );
}
