//! The plain list.

use super::*;

/// The status, the tag and the text of the list at an instance.
async fn list(app: &TestApp, instance: usize, query: &str, known: &str) -> (u16, String, String) {
    let request = app.request(instance, &format!("GET /v1/list{query}"));
    let answer = request.header("if-none-match", known).send().await.unwrap();
    assert_eq!(
        answer.headers()["content-type"],
        "text/plain; charset=utf-8"
    );
    let (status, tag) = (
        answer.status().as_u16(),
        answer.headers()["etag"].to_str().unwrap().to_owned(),
    );
    (status, tag, answer.text().await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_has_the_alarms_and_its_tag_changes_only_with_them() {
    let app = TestApp::start(&[]).await;
    let (status, empty, text) = list(&app, OTHER, "", "").await;
    assert_eq!((status, &*text), (200, ""));
    for id in ["shop.example", "blog.example", "a%0A0.0.0.0"] {
        app.vote(id, "UNDER_ATTACK").await;
    }
    let (status, tag, text) = list(&app, OTHER, "", &empty).await;
    assert_eq!((status, &*text), (200, "blog.example\nshop.example\n"));

    app.vote("wiki.example", "CLEAR").await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    for instance in [OWNER, OTHER] {
        assert_eq!(
            list(&app, instance, "", &format!("W/{tag}")).await,
            (304, tag.clone(), String::new())
        );
        assert_eq!(
            list(&app, instance, "", "").await,
            (200, tag.clone(), text.clone())
        );
        assert_eq!(
            list(&app, instance, "?verdict=CLEAR", &tag).await.2,
            "wiki.example\n"
        );
    }

    // The number of objects stays the same.
    app.vote("wiki.example", "UNDER_ATTACK").await;
    app.vote("shop.example", "CLEAR").await;
    assert_eq!(
        list(&app, OTHER, "", &tag).await.2,
        "blog.example\nwiki.example\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_that_cannot_be_whole_is_an_error() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    let refused = async |path: &str| app.call(&format!("GET /v1/list{path}"), NO_BODY).await;
    refused("?partial=true")
        .await
        .assert_problem(400, "partial");
    refused("?verdict=BANNED")
        .await
        .assert_problem(400, "does not exist");
    refused("/part?ids=true&verdict=CLEAR&stale=0s")
        .await
        .assert_problem(404, "nothing");
    let memory = app.budgets[OTHER].transfers.reserve(usize::MAX).await;
    refused("").await.assert_problem(503, "memory");
    drop(memory);
    assert_eq!(list(&app, OTHER, "", "").await.2, "shop.example\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stage_of_a_replay_is_no_list() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    let (_, tag, _) = list(&app, OTHER, "", "").await;
    app.instances[OWNER].set_complete_until(Some(1));
    let refused = async |instance, query: &str| {
        let request = app.request(instance, &format!("GET /v1/list{query}"));
        let answer = request.header("if-none-match", &tag).send().await.unwrap();
        assert_eq!(answer.status(), 503);
        assert!(answer.text().await.unwrap().contains("behind"));
    };
    tokio::join!(
        refused(OWNER, ""),
        refused(OTHER, ""),
        refused(OTHER, "?stale=100years")
    );
    app.instances[OWNER].set_complete_until(Some(i64::MAX));
    assert_eq!(list(&app, OTHER, "", &tag).await.0, 304);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_filter_is_checked_and_has_a_tag_of_its_own() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    let (_, tag, _) = list(&app, OTHER, "", "").await;
    let (status, _, text) = list(&app, OTHER, "?field=team:shop", &tag).await;
    assert_eq!((status, &*text), (200, ""));
    assert_eq!(list(&app, OTHER, "", "").await.2, "shop.example\n");
    for path in ["objects", "alarms", "routine", "list"] {
        let answer = app
            .call(&format!("GET /v1/{path}?field=team"), NO_BODY)
            .await;
        answer.assert_problem(400, "such as team:shop");
    }
    let answer = app.call("GET /v1/overrides?field=team:shop", NO_BODY).await;
    answer.assert_problem(400, "no parameter field");
}
