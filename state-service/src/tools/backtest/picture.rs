//! Draws a comparison as SVG: time from left to right, and two lines for each object.

use std::{collections::HashMap, fmt::Write as _};

use common::process::text::printable;

use super::comparison::{AlarmTotals, Comparison, shown, span};
use crate::tools::offline::time;

/// At most this number of objects is drawn. Those for which the rules differ come first.
const MAX_OBJECTS: usize = 200;
/// Where the time axis begins, and its length.
const LEFT: f64 = 250.0;
const WIDTH: f64 = 730.0;
/// The height of the heading, and of an object.
const TOP: usize = 64;
const LANE: usize = 24;
/// The name and the colour of each line. People who cannot tell red from green can tell these apart.
const LINES: [(&str, &str); 2] = [("today's rules", "#c2410c"), ("new rules", "#1d4ed8")];

fn escaped(text: &str) -> String {
    // XML does not allow these two characters.
    printable(text)
        .replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

pub(super) fn draw(comparison: &Comparison) -> String {
    let (since_ms, until_ms) = (comparison.since_ms, comparison.until_ms);
    let (mut objects, mut places) = (Vec::<Vec<&AlarmTotals>>::new(), HashMap::new());
    for trouble in &comparison.troubles {
        let place = *places.entry(&trouble.object_id).or_insert(objects.len());
        objects.resize_with(objects.len().max(place + 1), Vec::new);
        objects[place].push(trouble);
    }
    objects.sort_by_key(|troubles| troubles.iter().all(|one| one.today.len() == one.new.len()));
    let left_out = objects.len().saturating_sub(MAX_OBJECTS);
    objects.truncate(MAX_OBJECTS);
    let bottom = TOP + LANE * objects.len();
    let x = |at_ms: i64| {
        LEFT + WIDTH * (at_ms.max(since_ms) - since_ms) as f64 / (until_ms - since_ms).max(1) as f64
    };

    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1000 {}" font-family="system-ui, sans-serif" font-size="13" fill="#1f2937"><rect width="100%" height="100%" fill="#fff"/>"##,
        bottom + 32
    );
    // Writing to a string cannot fail.
    let mut add = |element: String| _ = write!(svg, "\n{element}");
    for ((name, colour), left) in LINES.into_iter().zip([LEFT, LEFT + 140.0]) {
        add(format!(
            r#"<rect x="{left}" y="16" width="22" height="7" rx="2" fill="{colour}"/><text x="{}" y="24">{name}</text>"#,
            left + 28.0
        ));
    }
    for (part, anchor) in (0..).zip(["start", "middle", "end"]) {
        let at_ms = since_ms + (until_ms - since_ms) * part / 2;
        let (x, label) = (x(at_ms), time(at_ms));
        add(format!(
            r##"<path d="M{x:.1} {}V{bottom}" stroke="#d1d5db"/><text x="{x:.1}" y="50" text-anchor="{anchor}" fill="#6b7280">{label} UTC</text>"##,
            TOP - 8
        ));
    }
    for (troubles, top) in objects.iter().zip((TOP..).step_by(LANE)) {
        let name: String = troubles[0].object_id.chars().take(32).collect();
        add(format!(
            r#"<text x="{}" y="{}" text-anchor="end">{}</text>"#,
            LEFT - 12.0,
            top + 13,
            escaped(&name)
        ));
        for trouble in troubles {
            for ((incidents, (_, colour)), y) in [&trouble.today, &trouble.new]
                .into_iter()
                .zip(LINES)
                .zip([top, top + 9])
            {
                for incident in incidents {
                    let lasted = span(incident, until_ms);
                    let (left, width) =
                        (x(lasted.start), (x(lasted.end) - x(lasted.start)).max(2.0));
                    let title = format!(
                        "{} from {} for {}",
                        escaped(&incident.verdict),
                        time(lasted.start),
                        shown(lasted.end - lasted.start)
                    );
                    add(format!(
                        r#"<rect x="{left:.1}" y="{y}" width="{width:.1}" height="7" rx="2" fill="{colour}"><title>{title}</title></rect>"#
                    ));
                }
            }
        }
    }
    if left_out > 0 {
        add(format!(
            r#"<text x="{LEFT}" y="{}">and {left_out} more objects</text>"#,
            bottom + 18
        ));
    }
    svg + "\n</svg>\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_incident_is_drawn_and_names_stay_text() {
        let svg = super::draw(&crate::tools::backtest::comparison::tests::example());
        assert_eq!(svg.matches("<title>").count(), 7);
        assert!(
            svg.contains(">&lt;b&gt;</text>") && !svg.contains("<b>"),
            "{svg}"
        );
        assert_eq!(super::escaped("\u{202e}a\u{ffff}"), "\u{fffd}a\u{fffd}");
    }
}
