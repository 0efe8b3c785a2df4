//! Reads a configuration file. Errors are one line that names the file, the line or key, and the mistake.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use super::Config;

pub(super) fn read(path: &Path) -> anyhow::Result<Config> {
    let mut config = read_unchecked(path)?;
    config.insecure |= std::env::var_os("EVERSTEP_INSECURE").is_some_and(|value| value == "true");
    let checked = at_home(config.data_dir.clone()).context("data_dir").and_then(|data_dir| {
        config.data_dir = data_dir;
        config.validate()
    });
    checked.map(|()| config).map_err(|error| anyhow!("{}: {error:#}", path.display()))
}

/// Reads a file without checking that its values fit each other, for one that has only some sections.
pub fn read_unchecked(path: &Path) -> anyhow::Result<Config> {
    let bytes = fs_err::read(path).context("cannot read the configuration file")?;
    decode(&bytes).and_then(|text| parse(&text)).map_err(|error| anyhow!("{}: {error:#}", path.display()))
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark, as Windows writes it.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes[2..].as_chunks::<2>().0.iter().map(|pair| unit([pair[0], pair[1]]));
        char::decode_utf16(units)
            .collect::<Result<String, _>>()
            .context("invalid UTF-16: half of a character is missing")
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let line = line_of(bytes, error.valid_up_to());
            anyhow!("line {line}: not valid UTF-8: save the file in that encoding")
        }),
    }
}

fn line_of(text: &[u8], at: usize) -> usize {
    text.iter().take(at).filter(|byte| **byte == b'\n').count() + 1
}

pub(super) fn parse(text: &str) -> anyhow::Result<Config> {
    let table = toml::Deserializer::parse(text).map_err(|error| {
        let Some(span) = error.span() else { return anyhow!("{}", error.message()) };
        let line = line_of(text.as_bytes(), span.start);
        // The TOML parser takes a no-break space for a letter, so its own error would blame the text after it.
        if text.lines().nth(line - 1).is_some_and(|found| found.contains('\u{a0}')) {
            return anyhow!(
                "line {line}: contains a no-break space, as copied from a web page: replace it with a normal space"
            );
        }
        anyhow!("line {line}: {}", error.message().replace('\n', " "))
    })?;
    let config: Config = serde_path_to_error::deserialize(table).map_err(|error| {
        let key = error.path().to_string();
        anyhow!("{key}: {}", plain(error.inner().message()))
    })?;
    let written: toml::Table = text.parse()?;
    let omitted = super::policy::SECTIONS.into_iter().filter(|name| !written.contains_key(*name));
    Ok(Config { omitted: omitted.collect(), ..config })
}

/// Replaces Rust's type names in an error by plain words.
pub(super) fn plain(message: &str) -> String {
    let message = message.replace('\n', " ").replace("expected a sequence", "expected a list");
    let numbers = ["u16", "u32", "u64", "usize", "i32", "i64"];
    let start = numbers.iter().find_map(|name| message.strip_suffix(name)?.strip_suffix("expected "));
    start.map(|start| format!("{start}expected a whole number, 0 or more")).unwrap_or(message)
}

/// Expands a leading `~` to the home directory, as a shell does. If the working directory has a folder literally named
/// `~`, the path is left alone, because it may hold the data of an earlier Everstep version.
pub fn at_home(path: PathBuf) -> anyhow::Result<PathBuf> {
    let Ok(rest) = path.strip_prefix("~") else { return Ok(path) };
    if Path::new("~").exists() {
        return Ok(path);
    }
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    home.map(|home| home.join(rest))
        .with_context(|| format!("cannot find the home directory: write {} as an absolute path", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(bytes: &[u8]) -> Result<Config, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("everstep.toml");
        fs_err::write(&path, bytes).expect("written");
        let prefix = format!("{}: ", path.display());
        read(&path).map_err(|error| error.to_string().strip_prefix(&prefix).expect("it names the file").to_owned())
    }

    #[test]
    fn encodings() {
        let text = "# Aufträge\r\ncluster_id = \"Aufträge\"\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(unit).collect()
        };
        for bytes in [text.into(), format!("\u{feff}{text}").into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(load(&bytes).expect("it is read").cluster_id, "Aufträge");
        }
        let latin1: Vec<u8> = format!("node_id = 1\n{text}").chars().map(|letter| letter as u8).collect();
        assert_eq!(load(&latin1), Err("line 2: not valid UTF-8: save the file in that encoding".into()));
    }

    #[test]
    fn errors_are_one_line_that_names_the_key() {
        let cases = [
            ("nodeid = 3", "nodeid: unknown field `nodeid`"),
            ("node_id = ", "line 1: "),
            ("\n\n```\nnode_id = 1", "line 3: "),
            ("node_id\u{a0}= 1", "line 1: contains a no-break space"),
            ("join = \"a:1\"", "join: invalid type: string \"a:1\", expected a list"),
            (
                "peers = [\"a:1\"]",
                "peers[0]: invalid type: string \"a:1\", expected { id = 1, address = \"host:port\" }",
            ),
            ("node_id = -1", "node_id: invalid value: integer `-1`, expected a whole number, 0 or more"),
            ("node_id = \"1\"", "node_id: invalid type: string \"1\", expected a whole number, 0 or more"),
            ("[listen]\napi = \"nowhere\"", "listen.api: \"nowhere\" is not an IP address and port"),
            ("[raft]\nheartbeat = \"soon\"", "raft.heartbeat: `soon` is not a duration"),
            ("[raft]\nheartbeat = 5", "raft.heartbeat: 5 is not a duration"),
            ("[limits]\nsignals = \"many\"", "limits.signals: \"many\" is not a size or number"),
            ("[limits]\nblob_bytes = -1", "limits.blob_bytes: -1 is not a size or number"),
            ("[log]\nformat = \"xml\"", "log.format: `xml` is neither text nor json"),
            ("node_id = 0", "node_id: must be 1 or more"),
        ];
        for (text, expected) in cases {
            let message = load(text.as_bytes()).expect_err(text);
            assert!(message.starts_with(expected), "{text:?} gave {message:?}");
            assert!(!message.contains('\n'), "{message:?}");
        }
    }

    #[test]
    fn common_alternative_spellings_are_accepted() {
        let text = "
            [listen]
            api = \"localhost:7300\"
            web = 8300
            [raft]
            snapshot_timeout = \"2 minutes\"
            [storage]
            cache_bytes = \"256MiB\"
            [limits]
            signals = 0
            [bootstrap.search_attributes]
            Customer = \"keyword\"
            [log]
            level = \"Warning\"
            format = \"JSON\"";
        let config = load(text.as_bytes()).expect("it is read");
        assert_eq!(config.listen.api.to_string(), "127.0.0.1:7300");
        assert_eq!(config.listen.web.map(|address| address.to_string()).as_deref(), Some("127.0.0.1:8300"));
        assert_eq!(config.raft.snapshot_timeout.as_secs(), 120);
        assert_eq!(config.storage.cache_bytes, 256 << 20);
        assert_eq!(config.limits.signals, i64::MAX);
        assert_eq!(config.bootstrap.search_attributes["Customer"], super::super::SearchAttributeKind::Keyword);
        assert_eq!(config.log.format, super::super::LogFormat::Json);
    }

    #[test]
    fn a_tilde_is_the_home_directory() {
        let home = std::env::home_dir().expect("there is one");
        assert_eq!(at_home("~/data".into()).ok(), Some(home.join("data")));
        assert_eq!(at_home("~".into()).ok(), Some(home));
        for path in ["data", "/a/~/b", "~data"] {
            assert_eq!(at_home(path.into()).ok(), Some(path.into()));
        }
    }
}
