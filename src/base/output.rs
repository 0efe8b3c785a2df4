//! Command output: text by default, or JSON with `--output json`.

use std::io::{ErrorKind, Write};

use anyhow::Context;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    #[value(alias = "text")]
    Table,
    Json,
}

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct Output {
    /// Output format.
    #[arg(long, short, value_enum, default_value_t, global = true)]
    output: Format,
    /// Same as `--output json`.
    #[arg(long, global = true)]
    json: bool,
}

impl From<Format> for Output {
    fn from(output: Format) -> Self {
        Self { output, json: false }
    }
}

impl Output {
    pub fn is_json(self) -> bool {
        self.json || self.output == Format::Json
    }

    /// Prints a command's result as text or as JSON. `text` must include its final newline.
    pub fn print(self, text: &str, json: &Value) -> anyhow::Result<()> {
        match self.is_json() {
            true => print(&format!("{json:#}\n")),
            false => print(&printable_lines(text)),
        }
    }

    /// Prints a result that is one sentence.
    pub fn result(self, sentence: &str) -> anyhow::Result<()> {
        self.print(&format!("{sentence}\n"), &json!({ "result": sentence }))
    }

    /// Prints a progress line. In JSON mode the line goes to standard error, so that standard output stays valid JSON.
    pub fn step(self, line: &str) -> anyhow::Result<()> {
        if self.is_json() {
            eprintln!("{line}");
            return Ok(());
        }
        print(&format!("{line}\n"))
    }
}

/// Prints a text. A closed pipe is not an error: `head` stops reading early.
pub fn print(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error).context("cannot write to standard output"),
        _ => Ok(()),
    }
}

/// Escapes the control characters in a text from a user, which a terminal would otherwise interpret.
pub fn printable(text: &str) -> String {
    let turns_direction = |letter| matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let escaped = |letter: char| match letter.is_control() || turns_direction(letter) {
        true => letter.escape_debug().to_string(),
        false => letter.to_string(),
    };
    text.chars().map(escaped).collect()
}

/// Like [`printable`], for a text whose line breaks are the program's own.
pub fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(printable)).join("\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_cannot_steer_the_terminal() {
        assert_eq!(super::printable("é\x1b[1m\n\u{202e}"), r"é\u{1b}[1m\n\u{202e}");
    }
}
