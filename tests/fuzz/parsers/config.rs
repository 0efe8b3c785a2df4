//! Configuration files, and single settings.

use everstep::config::{Config, address, dynamic, file::decode};
use setting::amount;

use crate::input::{text, texts};

/// Checks that a configuration file gives the same settings in every text encoding.
pub fn file(input: &[u8]) {
    let Ok(text) = decode(input) else { return };
    let units = || [0xfeff].into_iter().chain(text.encode_utf16());
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(decode(&units().flat_map(encode).collect::<Vec<_>>()).ok().as_ref(), Some(&text));
    }
    if let Ok(config) = Config::parse(&text) {
        check(&config);
    }
}

/// Input: a size, an address, or `key=JSON` of Temporal's dynamic configuration.
pub fn value(input: &[u8]) {
    let [written] = texts(input);
    if let Ok(bytes) = amount::parse_argument::<i64>(&written) {
        // A number without quotes is read by TOML.
        if let Some(again) = amount::format(bytes).strip_prefix('"') {
            assert_eq!(amount::parse_argument(again.trim_end_matches('"')), Ok(bytes));
        }
    }
    if let Ok(ip) = address::ip(&written) {
        assert_eq!(address::ip(&ip.to_string()), Ok(ip));
    }
    let quoted = serde_json::Value::from(written.as_ref());
    for file in
        [format!("listen.api = {quoted}"), format!("join = [{quoted}]"), format!("limits.history_bytes = {quoted}")]
    {
        Config::parse(&file).iter().for_each(check);
    }
    if let Ok((name, value)) = dynamic::parse(&text(input)) {
        let mut config = Config::default();
        match dynamic::apply(&mut config, &name, &value) {
            Ok(None) => check(&config),
            Ok(Some(_)) | Err(_) => assert!(config == Config::default(), "a key without effect has changed a setting"),
        }
    }
}

/// Checks that a valid configuration survives being written to a file and read again.
fn check(config: &Config) {
    if config.validate().is_ok() {
        std::hint::black_box(config.core_limits().to_proposal());
        let written = config.to_toml().expect("it can be written");
        let read = Config::parse(&written).expect("it can be read again");
        // A written file has all sections.
        assert_eq!(&Config { omitted: config.omitted.clone(), ..read }, config);
    }
}
