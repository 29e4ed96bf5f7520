//! How the program gets its settings.

use std::{
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

use clap::CommandFactory as _;

#[test]
fn an_empty_variable_is_not_set() {
    // Compose files pass optional settings as `${SMTP_USER:-}`, which is an empty variable.
    let settings = notifier::Config::command();
    let variables = settings.get_arguments().filter_map(|arg| arg.get_env());
    let output = Command::new(env!("CARGO_BIN_EXE_notifier"))
        .env_clear()
        .envs(variables.map(|name| (name, "")))
        .args(["--to=a@localhost", "--service-url=a", "--retry-pause=0s"])
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    let mistakes: Vec<&str> = said
        .lines()
        .filter(|line| line.starts_with("  - "))
        .collect();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(
        matches!(mistakes[..], [only] if only.contains("--retry-pause")),
        "{said}"
    );
}

#[test]
fn a_command_of_an_installed_notifier_has_the_settings_of_its_unit() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (program, etc) = (
        root.path().join("usr/bin/notifier"),
        root.path().join("etc/shared-state"),
    );
    fs::create_dir_all(program.parent().unwrap()).unwrap();
    fs::create_dir_all(&etc).unwrap();
    fs::hard_link(env!("CARGO_BIN_EXE_notifier"), &program).unwrap();
    fs::write(etc.join("notifier.toml"), "to = ['${TEAM}@example.com']").unwrap();
    fs::write(etc.join("environment"), "TEAM='ops'\n").unwrap();
    let told = |flags: &[&str]| {
        let mut command = Command::new(&program);
        let output = command
            .env_clear()
            .args(["routes", "shop", "CLEAR -> UNDER_ATTACK"])
            .args(flags)
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let said = told(&[]);
    assert!(
        said.contains("ops@example.com") && said.contains("using the settings in"),
        "{said}"
    );
    let said = told(&["--smtp-url=smtp://localhost:2525", "--to=me@example.com"]);
    assert!(
        said.contains("me@example.com") && !said.contains("using the settings in"),
        "{said}"
    );
}

#[test]
fn a_reload_during_the_start_does_not_end_the_notifier() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("notifier.toml");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_notifier"));
    let mut notifier = command
        .env_clear()
        .arg("--config")
        .arg(&pipe)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // Opening the pipe waits until the notifier reads its settings.
    let mut settings = fs::File::create(&pipe).unwrap();
    let hang_up = format!("kill -HUP {}", notifier.id());
    assert!(
        Command::new("sh")
            .args(["-c", &hang_up])
            .status()
            .unwrap()
            .success()
    );
    settings.write_all(b"misspelt = 1").unwrap();
    drop(settings);
    assert_eq!(notifier.wait().unwrap().code(), Some(2));
}

#[tokio::test]
async fn a_proxy_is_used_except_for_loopback() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (asked, mut targets)) = (
        listener.local_addr().unwrap(),
        tokio::sync::mpsc::unbounded_channel(),
    );
    let answer = async move |target: axum::http::Uri| asked.send(target.to_string()).unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    // The server is both the proxy and the local receiver. A proxy gets the whole URL.
    for (url, expected) in [
        ("http://chat.invalid/hook", "http://chat.invalid/hook"),
        (&format!("http://{address}/hook"), "/hook"),
    ] {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_notifier"));
        command
            .env_clear()
            .env("http_proxy", format!("http://{address}"));
        let output = command
            .args(["test", &format!("--to=webhook+{url}")])
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(targets.recv().await.unwrap(), expected);
        while targets.try_recv().is_ok() {}
    }
}

#[test]
fn short_help_fits_one_screen() {
    let mut notifier = Command::new(env!("CARGO_BIN_EXE_notifier"));
    let output = notifier.env_clear().arg("-h").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();
    assert!(
        help.lines().count() <= 36 && help.contains("--smtp-url <"),
        "{help}"
    );
}

#[test]
fn a_request_for_a_token_goes_through_the_proxy() {
    let proxy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let notifier = Command::new(env!("CARGO_BIN_EXE_notifier"))
        .env_clear()
        .env(
            "HTTPS_PROXY",
            format!("http://{}", proxy.local_addr().unwrap()),
        )
        .env("SMTP_TOKEN_URL", "https://login.invalid/token")
        .env("SMTP_CLIENT_ID", "app")
        .env("SMTP_CLIENT_SECRET", "s3cret")
        .args(["test", "--to=a@example.com", "--smtp-user=ann@example.com"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (connection, _) = proxy.accept().unwrap();
    let request = std::io::BufRead::lines(std::io::BufReader::new(connection)).next();
    assert_eq!(
        request.unwrap().unwrap(),
        "CONNECT login.invalid:443 HTTP/1.1"
    );
    let said = String::from_utf8(notifier.wait_with_output().unwrap().stdout).unwrap();
    assert!(
        said.contains("failed: credentials") && said.contains("HTTPS_PROXY"),
        "{said}"
    );
}
