//! Checks that the manual agrees with the code.

use crate::{Source, assert_none, root, sources};

/// The cells of COMPAT.md's rows.
fn compat_rows() -> Vec<Vec<String>> {
    let compat = fs_err::read_to_string(root().join("COMPAT.md")).expect("COMPAT.md exists");
    let rows = compat.lines().filter_map(|line| line.strip_prefix("| "));
    rows.map(|line| line.split(" | ").map(|cell| cell.trim_end_matches('|').trim().to_owned()).collect()).collect()
}

/// Returns an error unless `name`, cited in COMPAT.md, is a script step, a state machine script, a golden scenario or a test.
fn not_evidence(name: &str, tests: &[Source], differing: &[&str]) -> Option<String> {
    if name.starts_with("scripts/") {
        let (script, step) = name.split_once(' ').unwrap_or((name, ""));
        let text = fs_err::read_to_string(root().join(format!("{script}-step"))).unwrap_or_default();
        return (!text.contains(&format!("step_{step}()"))).then(|| format!("{name} is no step of a script"));
    }
    if let Some(script) = name.strip_suffix(".txt") {
        let path = format!("src/statemachine/testscripts/{script}.txt");
        return (!root().join(&path).exists()).then(|| format!("there is no {path}"));
    }
    if name.contains('.') {
        let path = format!("tests/golden/expected/{name}.json");
        return match differing.contains(&name) {
            true => Some(format!("{name} differs (tests/golden/differences.txt)")),
            false => (!root().join(&path).exists()).then(|| format!("there is no {path}")),
        };
    }
    let function = format!("fn {name}(");
    let found = tests.iter().any(|source| source.text.contains(&function));
    (!found).then(|| format!("no test is called {name}"))
}

#[test]
fn every_claim_in_compat_names_its_test() {
    let tests: Vec<Source> = sources(&["src", "tests"])
        .into_iter()
        .filter(|source| source.text.contains("#[test]") || source.text.contains("#[tokio::test"))
        .collect();
    let differences = fs_err::read_to_string(root().join("tests/golden/differences.txt")).expect("it is there");
    let differing: Vec<&str> = differences.lines().filter_map(|line| line.split(' ').next()).collect();
    let mut wrong = Vec::new();
    let mut claims = 0;
    for row in compat_rows().iter().filter(|row| row.len() == 3) {
        let (rpc, state, shown_by) = (&row[0], &row[1], &row[2]);
        // A row that says "partly" may cite a scenario in which Everstep differs.
        let differing = if state.starts_with("works") { differing.as_slice() } else { &[] };
        match (state.starts_with("works") || state.starts_with("partly"), shown_by.split('`').skip(1).step_by(2)) {
            (true, names) => {
                claims += 1;
                if names.clone().next().is_none() {
                    wrong.push(format!("{rpc}: nothing shows it"));
                }
                wrong.extend(
                    names.filter_map(|name| Some(format!("{rpc}: {}", not_evidence(name, &tests, differing)?))),
                );
            }
            (false, mut names) => wrong.extend(names.next().map(|_| format!("{rpc}: shown, but {state}"))),
        }
    }
    assert!(claims > 60, "only {claims} claims in COMPAT.md");
    assert_none(&wrong);
}

/// Returns the messages of all `tracing::error!` lines.
fn logged_errors() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for source in sources(&["src"]) {
        for call in source.text.split("tracing::error!(").skip(1) {
            let call = call.split(");").next().unwrap_or_default();
            // Fields come first. Only `error = format!(…)` has another text before the message.
            let message = call.rsplit('"').nth(1).unwrap_or_default();
            found.push((source.path.clone(), message.replace(['{', '}'], "")));
        }
    }
    found
}

#[test]
fn the_manual_has_every_logged_error() {
    let manual = fs_err::read_to_string(root().join("docs/monitoring.md")).expect("it is there");
    let known: Vec<&str> = manual.split("`ERROR ").skip(1).filter_map(|rest| rest.split('`').next()).collect();
    assert!(known.len() > 10, "{known:?}");
    let is_known = |message: &str| {
        known.iter().any(|line| match line.strip_suffix('…') {
            Some(beginning) => message.starts_with(beginning.trim_end()),
            None => message == *line,
        })
    };
    let missing = logged_errors().into_iter().filter(|(_, message)| !is_known(message));
    assert_none(
        &missing.map(|(file, message)| format!("{file}: {message:?} is not in docs/monitoring.md")).collect::<Vec<_>>(),
    );
}
