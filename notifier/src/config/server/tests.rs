use super::*;

#[test]
fn reads_urls() {
    use Security::{None, StartTls, Tls};
    let cases = [
        ("smtp://localhost", "localhost", 25, None),
        ("smtp://mail:1025/", "mail", 1025, None),
        (
            "smtp+starttls://mail.example.com",
            "mail.example.com",
            587,
            StartTls,
        ),
        ("smtps://mail.example.com", "mail.example.com", 465, Tls),
        ("smtps://[::1]:4650", "::1", 4650, Tls),
        ("smtp://[::1]", "::1", 25, None),
    ];
    for (text, host, port, security) in cases {
        let server: SmtpServer = text.parse().unwrap();
        let expected = SmtpServer {
            host: host.to_owned(),
            port,
            security,
        };
        assert_eq!(server, expected, "{text}");
    }
    for bad in [
        "",
        "mail",
        "mail:25",
        "http://mail",
        "smtp://",
        "smtp://mail:x",
        "smtp://mail:0",
        "smtp://me:secret@mail",
        "smtp://mail/path",
    ] {
        assert!(bad.parse::<SmtpServer>().is_err(), "{bad}");
    }
}
