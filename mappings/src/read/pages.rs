//! Tells the requests that make a server work from the files that a browser loads with each page.

/// The endings of pictures, scripts, styles and fonts.
const STATIC_ENDINGS: [&str; 18] = [
    "js", "css", "png", "jpg", "jpeg", "webp", "svg", "gif", "ico", "avif", "bmp", "woff2", "woff",
    "ttf", "otf", "eot", "mjs", "map",
];

/// Does this request count towards `pages=`? All do, except for static files that were served or are missing: a page with broken
/// pictures is no flood either.
pub(crate) fn is_page(path: Option<&str>, status: Option<u16>, is_attack: bool) -> bool {
    let is_ordinary = !is_attack && status.is_none_or(|status| matches!(status, 200..400 | 404));
    !(is_ordinary && path.is_some_and(is_static))
}

fn is_static(path: &str) -> bool {
    let Some((start, ending)) = path.rsplit_once('.') else {
        return false;
    };
    // PHP takes the rest of a path as an argument.
    STATIC_ENDINGS
        .iter()
        .any(|known| known.eq_ignore_ascii_case(ending))
        && !start.contains(".php/")
}

#[test]
fn only_static_files_that_were_served_or_are_missing_are_no_pages() {
    let cases = [
        ("/a/logo.PNG", 200, false),
        ("/app.min.js", 304, false),
        ("/logo.png", 404, false),
        ("/logo.png", 503, true),
        ("/", 200, true),
        ("/wp-login.php", 200, true),
        ("/wp-login.php/a.png", 200, true),
        ("/a.js/edit", 200, true),
    ];
    for (path, status, expected) in cases {
        assert_eq!(
            is_page(Some(path), Some(status), false),
            expected,
            "{path} {status}"
        );
    }
    assert!(is_page(Some("/logo.png"), None, true) && is_page(None, Some(200), false));
}
