use std::sync::atomic::{AtomicUsize, Ordering};

use axum::{Json, Router, routing::get};
use serde_json::json;

use super::*;
use crate::{
    delivery::mail::tests::{config, notice, state, writer},
    routing::routes::tests::parse,
};

const ROUTES: &str = r#"
    [[routes]]
    name = "all"
    recipients = ["ops@example.com"]
    [[routes]]
    name = "a customer"
    recipients = ["customer@example.com"]
    objects = ["shop.example.com/mine*"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_names_the_incidents_on_its_host_although_a_service_hangs() {
    static HANGING: AtomicUsize = AtomicUsize::new(0);
    let hang = || {
        HANGING.fetch_add(1, Ordering::Relaxed);
        std::future::pending::<()>()
    };
    let ids = ["blog.example.com", "shop.example.com/mine<b>\nx"].map(str::to_owned);
    let ids = ids
        .into_iter()
        .chain((1..20).map(|port| format!("shop.example.com:{port}")));
    let page = json!({"incidents": Vec::from_iter(ids.map(|id| json!({"object_id": id, "verdict": "DOWN"})))});
    let router = Router::new()
        .route("/site-down/v1/incidents", get(async move || Json(page)))
        .route("/hangs/v1/incidents", get(hang));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    let configs = ["hangs", "missing", "site-down"].map(|id| Config {
        application_id: id.to_owned(),
        service_url: Some(format!("http://{address}/{id}")),
        ..config()
    });
    let (access, routes) = (Access::open(), Routes::new(parse(ROUTES).unwrap()));
    let (mut others, mut notice) = (
        OtherApplications::new(&configs, &access),
        notice(vec![state()]),
    );
    for (to, count) in [("ops@example.com", 10), ("customer@example.com", 1)] {
        tokio::task::block_in_place(|| others.complete(&mut notice, to, &routes));
        assert_eq!(notice.related.len(), count, "{to}");
        // Lets the cached answers expire.
        others.asked = None;
    }
    assert_eq!(HANGING.load(Ordering::Relaxed), 1, "no backoff");
    let mail = writer()
        .write(&notice, &"customer@example.com".parse().unwrap())
        .unwrap();
    let shown = String::from_utf8(mail.bytes).unwrap().replace("\r\n", "\n");
    expect_test::expect_file!["../../../golden/related.eml"].assert_eq(&shown);
}
