use super::*;

#[test]
fn a_domain_has_one_spelling() {
    let cases = [
        ("a@EXAMPLE.com", "a@example.com"),
        ("A@example.com", "A@example.com"),
        ("Desk <a@Bücher.example>", "a@xn--bcher-kva.example"),
        ("a@bücher.example", "a@xn--bcher-kva.example"),
        ("a@xn--bcher-kva.example", "a@xn--bcher-kva.example"),
        ("a@[192.0.2.1]", "a@[192.0.2.1]"),
    ];
    for (text, expected) in cases {
        assert_eq!(mailbox(text).unwrap().email.to_string(), expected, "{text}");
    }
}

#[test]
fn a_receiver_is_a_mail_address_or_a_url() {
    let address = |text: &str| text.parse::<Receiver>().map(|r| r.address().to_string());
    assert_eq!(address("Ann <Ann@Example.com>").unwrap(), "ann@example.com");
    let hook = "webhook+https://chat.example.com/hook/s3cret";
    // Journals have this address.
    let expected = "webhook:ad9fe7b8-6190-5ceb-ab30-644a33a2a589";
    assert_eq!(address(hook).unwrap(), expected);
    assert_eq!(
        hook.parse::<Receiver>().unwrap().to_string(),
        "webhook at chat.example.com"
    );
    let with_port = "alertmanager+http://am:9093/x".parse::<Receiver>();
    assert_eq!(with_port.unwrap().to_string(), "Alertmanager at am:9093");
    for wrong in [
        "webhook+ftp://x",
        "webhook+x",
        "https://example.com/s3cret",
        "example.com/s3cret",
        "webhook:https:/example.com/s3cret",
        "Webhook+https://example.com/s3cret",
        "key=s3cret",
        "nobody",
        "",
    ] {
        let why = address(wrong).unwrap_err();
        assert!(!why.contains("s3cret"), "{wrong}: {why}");
    }
}

#[test]
fn a_text_with_two_recipients_is_rejected() {
    let hook = "webhook+https://a.example/s3cret";
    let alertmanager = "alertmanager+http://am:9093";
    let recipients = [
        "ann@example.com",
        "Bob Roy <bob@example.com>",
        hook,
        alertmanager,
    ];
    let separators = [",", ", ", ";", "; ", " ", "\n", " and "];
    for (first, separator, second) in itertools::iproduct!(recipients, separators, recipients) {
        let text = format!("{first}{separator}{second}");
        let why = text.parse::<Receiver>().expect_err(&text);
        assert!(!why.contains("s3cret"), "{why}");
    }
    let why = "Ann <a@example.com>; Bob <b@example.com>".parse::<Receiver>();
    assert!(why.unwrap_err().contains("separate recipients by commas"));
}

#[test]
fn a_text_that_only_resembles_a_list_is_one_recipient() {
    for text in [
        "Lee, Ann <ann@example.com>",
        "Ops @ ACME <ops@example.com>",
        "Ann@example.com <ann@example.com>",
        " webhook+https://a.example/send?to=a@example.com,b@example.com",
        "webhook+https://me:s3cret@a.example/a,b#receiver=night shift",
    ] {
        assert!(text.parse::<Receiver>().is_ok(), "{text}");
    }
}
