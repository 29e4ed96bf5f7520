//! Tests the API with the clients that people use, and the page behind the proxies that they use.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use e2e::{Application, TIMEOUT, api::client_builder, eventually, require, run_test};
use reqwest::header;
use test_servers::{
    port::Port,
    process::{Process, Program},
};

use crate::page::{attack, run_page_test, shows};

/// The user `jürgen` with the password `süß`.
const ACCESS: &str = "[[users]]\nname = 'jürgen'\nroles = ['report', 'operate']\n\
    bcrypt = '$2b$04$/95x5efM40.xVv834xXyUOF8aNEFbQJZ7Mq12EKl1SFmYNKI9W2CO'";

/// Each client logs in with umlauts, reports an attack, and reads the state. It reads again with the tag, acknowledges twice
/// with that tag, and opens the watch. It prints each status, and the first line of the watch.
#[tokio::test(flavor = "multi_thread")]
async fn curl_python_and_java_use_the_api() -> Result<()> {
    run_test("clients", async |app| {
        let access = app.folder().join("access.toml");
        fs::write(&access, ACCESS)?;
        let access = access.display().to_string();
        let service = app.state_service(
            "a",
            &[
                ("quorum", "1"),
                ("partitions", "2"),
                ("access-file", &access),
            ],
        )?;
        service.ready().await?;
        let url = service.url().await?;
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/end_to_end/api/clients");
        let python = "/usr/bin/python3";
        require(&[python, "-c", "import requests"], "python3-requests")?;
        require(&["javac", "-version"], "default-jdk-headless")?;
        for (program, file) in [
            ("sh", "client.sh"),
            (python, "client.py"),
            ("java", "Client.java"),
        ] {
            let site = file.to_lowercase();
            let mut client = tokio::process::Command::new(program);
            let output = client
                .arg(folder.join(file))
                .args([&url, &site])
                .current_dir(app.folder())
                .output()
                .await?;
            ensure!(
                output.stdout == b"200\n200\n304\n200\n412\nevent: state\n",
                "{file}: {output:?}"
            );
            let read = client_builder()
                .build()?
                .get(format!("{url}/v1/objects/{site}"));
            let state: serde_json::Value = read
                .basic_auth("jürgen", Some("süß"))
                .send()
                .await?
                .json()
                .await?;
            let taken = &state["acknowledgement"];
            ensure!(
                taken["operator"] == "jürgen" && taken["note"] == "läuft",
                "{file}: {state}"
            );
        }
        Ok(())
    })
    .await
}

/// Starts a proxy that compresses all it can, and has no settings for streams.
fn proxy(app: &Application, name: &str, port: u16, service: &str) -> Result<Process> {
    let (arguments, settings) = match name {
        "caddy" => (
            "run --adapter caddyfile --config proxy.conf",
            format!(
                "{{\nadmin off\nauto_https off\n}}\nhttp://127.0.0.1:{port} {{\nbind 127.0.0.1\nencode zstd gzip\n\
                 reverse_proxy {service}\n}}\n"
            ),
        ),
        _ => (
            "-p . -e stderr -c proxy.conf",
            format!(
                "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; \
                 client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t; \
                 gzip on; gzip_types *; gzip_proxied any; \
                 server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass {service}; }} }} }}"
            ),
        ),
    };
    let folder = app.folder().join(name);
    fs::create_dir(&folder)?;
    fs::write(folder.join("proxy.conf"), settings)?;
    let homes = ["XDG_DATA_HOME", "XDG_CONFIG_HOME"];
    Process::start(Program {
        name: name.to_owned(),
        executable: name.into(),
        arguments: arguments.split(' ').map(str::to_owned).collect(),
        environment: homes
            .map(|home| (home.to_owned(), folder.display().to_string()))
            .into(),
        log: app.folder().join(format!("{name}.log")),
        folder,
        leftover: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_is_live_behind_caddy_and_nginx() -> Result<()> {
    run_page_test(
        "proxies",
        &[("freshness", "1h"), ("partitions", "2")],
        async |app, service, browser| {
            let (api, client) = (service.api().await?, client_builder().build()?);
            let mut attacked = 0;
            for name in ["caddy", "nginx"] {
                e2e::installed(name)?;
                let port = Port::reserve()?;
                let _proxy = proxy(app, name, port.number(), api.url())?;
                let url = format!("http://127.0.0.1:{}", port.number());
                eventually("the proxy listens", TIMEOUT, async || {
                    Ok(client.get(&url).send().await?)
                })
                .await?;
                browser.go(&url).await?;
                shows(browser, "#live", "● live").await?;
                // A proxy that waits for more bytes would hold back the last, single transition.
                for sites in [0..59, 59..60] {
                    attacked += sites.len();
                    attack(app, sites.map(|n| format!("{name}-{n}.example"))).await?;
                    shows(
                        browser,
                        "#headline",
                        &format!("{attacked} objects: under attack"),
                    )
                    .await?;
                }
                browser
                    .run(
                        "localStorage.setItem('operator', 'ann')",
                        serde_json::json!([]),
                    )
                    .await?;
                browser.point(".group button", true).await?;
                shows(
                    browser,
                    "#headline",
                    &format!("{attacked} of {attacked} acknowledged"),
                )
                .await?;
                browser.point("#toast button", true).await?;
                shows(browser, "#toast", "Undone").await?;

                // The proxy does compress, and the tag that it passes on still works.
                let list = || {
                    client
                        .get(format!("{url}/v1/objects?limit=5"))
                        .header(header::ACCEPT_ENCODING, "gzip")
                };
                let answer = list().send().await?;
                ensure!(
                    answer
                        .headers()
                        .get(header::CONTENT_ENCODING)
                        .is_some_and(|used| used == "gzip"),
                    "{answer:?}"
                );
                let again = list().header(header::IF_NONE_MATCH, &answer.headers()[header::ETAG]);
                ensure!(again.send().await?.status() == 304, "{name}");
            }
            Ok(())
        },
    )
    .await
}
