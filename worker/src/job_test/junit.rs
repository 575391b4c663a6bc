//! JUnit XML reports for CI.

use std::io;
use std::time::Duration;

use quick_xml::Writer;
use quick_xml::events::{BytesDecl, BytesText, Event};

use super::outcome::{Outcome, Suite};

/// The outcomes as a document.
pub(super) fn document(suites: &[Suite], elapsed: Duration) -> io::Result<Vec<u8>> {
    let mut writer = Writer::new_with_indent(Vec::new(), ' ', 2);
    writer.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;

    let count = |count: fn(&Suite) -> usize| suites.iter().map(count).sum::<usize>().to_string();
    writer
        .create_element("testsuites")
        .with_attributes([
            ("name", "tiderace test"),
            ("tests", count(tests).as_str()),
            ("failures", count(failures).as_str()),
            ("errors", count(errors).as_str()),
            ("time", seconds(elapsed).as_str()),
        ])
        .write_inner_content(|writer| suites.iter().try_for_each(|suite| write_suite(writer, suite)))?;

    let mut document = writer.into_inner();
    document.push(b'\n');
    Ok(document)
}

fn tests(suite: &Suite) -> usize {
    suite.outcomes.len() + errors(suite)
}

fn failures(suite: &Suite) -> usize {
    suite.outcomes.iter().filter(|one| !one.has_passed()).count()
}

fn errors(suite: &Suite) -> usize {
    usize::from(suite.error.is_some())
}

fn seconds(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64())
}

fn write_suite(writer: &mut Writer<Vec<u8>>, suite: &Suite) -> io::Result<()> {
    let file = valid(&suite.file);
    let time = seconds(suite.outcomes.iter().map(|one| one.elapsed).sum());
    let tests = tests(suite).to_string();
    let failures = failures(suite).to_string();
    let errors = errors(suite).to_string();

    writer
        .create_element("testsuite")
        .with_attributes([
            ("name", file.as_str()),
            ("tests", tests.as_str()),
            ("failures", failures.as_str()),
            ("errors", errors.as_str()),
            ("time", time.as_str()),
        ])
        .write_inner_content(|writer| {
            for outcome in &suite.outcomes {
                write_case(writer, &file, outcome)?;
            }
            let Some(error) = &suite.error else { return Ok(()) };
            writer
                .create_element("testcase")
                .with_attributes([("name", "loading the test file and its job"), ("classname", file.as_str())])
                .write_inner_content(|writer| write_fault(writer, "error", error))?;
            Ok(())
        })?;

    Ok(())
}

fn write_case(writer: &mut Writer<Vec<u8>>, file: &str, outcome: &Outcome) -> io::Result<()> {
    let name = valid(&outcome.name).replace(['\n', '\r', '\t'], " ");
    let time = seconds(outcome.elapsed);
    let case = writer.create_element("testcase").with_attributes([
        ("name", name.as_str()),
        ("classname", file),
        ("time", time.as_str()),
    ]);

    if outcome.has_passed() {
        case.write_empty()?;
    } else {
        case.write_inner_content(|writer| write_fault(writer, "failure", &outcome.failures.join("\n")))?;
    }

    Ok(())
}

fn write_fault(writer: &mut Writer<Vec<u8>>, element: &str, text: &str) -> io::Result<()> {
    let text = valid(text);
    let first = text.lines().next().unwrap_or_default();
    writer.create_element(element).with_attribute(("message", first)).write_text_content(BytesText::new(&text))?;
    Ok(())
}

/// Replaces characters that XML can't represent, even escaped.
fn valid(text: &str) -> String {
    let is_allowed = |c: char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    text.chars().map(|c| if is_allowed(c) { c } else { '\u{fffd}' }).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use quick_xml::Reader;

    use super::*;

    #[test]
    fn odd_characters_stay_xml() {
        let odd = "a <b> & \"c\" 'd' ]]> \u{1b}[2J \u{0} ü 🦀 \u{ffff}\nline";
        let outcome = |failures: Vec<String>| Outcome {
            name: odd.to_owned(),
            elapsed: Duration::from_millis(5),
            failures,
            late: 0,
            rejected: 0,
            is_updated: false,
        };

        let outcomes = vec![outcome(vec![odd.to_owned()]), outcome(Vec::new())];
        let suites = [Suite { file: odd.to_owned(), outcomes, error: Some(odd.to_owned()) }];
        let text = String::from_utf8(document(&suites, Duration::from_secs(1)).unwrap()).unwrap();
        assert!(text.contains(r#"tests="3" failures="1" errors="1" time="1.000""#), "{text}");

        let mut reader = Reader::from_str(&text);
        let mut names = Vec::new();
        let mut texts = String::new();
        loop {
            match reader.read_event().unwrap() {
                Event::Start(element) | Event::Empty(element) => {
                    let names_of = element.attributes().map(|attribute| attribute.unwrap());
                    let names_of = names_of.filter(|attribute| attribute.key.as_ref() == "name");
                    names.extend(names_of.map(|attribute| attribute.value.into_owned()));
                }
                Event::Text(part) => texts += &*part,
                Event::Eof => break,
                _ => {}
            }
        }

        assert_eq!(names.len(), 5);
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "{text:?}");
        assert!(texts.contains("ü 🦀"));
    }
}
