//! Flags that several commands share, and their effect on the configuration.

use everstep_base::config::{Config, LogFormat, NamespaceSeed, SearchAttributeKind, dynamic};
use everstep_base::telemetry;
use serde_json::Value;

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Seeds {
    /// Namespace to create besides `default`. Repeatable.
    #[arg(long = "namespace", short = 'n', value_name = "NAME")]
    pub namespaces: Vec<String>,
    /// Custom search attribute to create in `default` and in every --namespace. TYPE is Text, Keyword, Int, Double,
    /// Bool, Datetime or KeywordList. Repeatable.
    #[arg(long = "search-attribute", value_name = "NAME=TYPE", value_parser = search_attribute)]
    pub search_attributes: Vec<(String, SearchAttributeKind)>,
}

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Dynamic {
    /// Set a Temporal dynamic config value. `everstep config docs` lists the supported keys. Repeatable.
    #[arg(long = "dynamic-config-value", value_name = "KEY=JSON", value_parser = dynamic::parse)]
    pub values: Vec<(String, Value)>,
}

#[derive(clap::Args, Clone, Debug)]
pub(super) struct Logs {
    /// Log level: error, warn, info, debug, trace or never.
    #[arg(long, default_value = "warn", value_name = "LEVEL", value_parser = level)]
    pub log_level: String,
    /// Log format.
    #[arg(long, value_enum, ignore_case = true, default_value = "text")]
    pub log_format: LogFormat,
}

impl Seeds {
    pub(super) fn apply(&self, config: &mut Config) {
        for name in std::iter::once("default").chain(self.namespaces.iter().map(String::as_str)) {
            let namespaces = &mut config.bootstrap.namespaces;
            if !namespaces.iter().any(|seed| seed.name == name) {
                namespaces.push(NamespaceSeed::named(name));
            }
        }
        config.bootstrap.search_attributes.extend(self.search_attributes.iter().cloned());
    }
}

impl Dynamic {
    /// Applies the dynamic config values to `config`. Returns warnings, to be logged once logging is set up.
    pub(super) fn apply(&self, config: &mut Config) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (name, value) in &self.values {
            warnings.extend(dynamic::apply(config, name, value)?);
        }
        Ok(warnings)
    }
}

impl Logs {
    pub(super) fn apply(&self, config: &mut Config) {
        config.log.level.clone_from(&self.log_level);
        config.log.format = self.log_format;
    }
}

fn level(argument: &str) -> anyhow::Result<String> {
    telemetry::check_level(argument)?;
    Ok(argument.into())
}

fn search_attribute(argument: &str) -> Result<(String, SearchAttributeKind), String> {
    let (name, kind) = argument.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=TYPE")?;
    Ok((name.into(), kind.to_owned().try_into()?))
}

/// Settings of the web UI.
#[derive(clap::Args)]
pub(super) struct Web {
    /// URL of the codec server that the web UI uses to decode and encode payloads.
    #[arg(long, value_name = "URL")]
    ui_codec_endpoint: Option<String>,
    /// Send the user's access token to the codec server.
    #[arg(long, requires = "ui_codec_endpoint")]
    ui_codec_pass_access_token: bool,
    /// Serve the web UI under this path, such as /everstep.
    #[arg(long, value_name = "PATH")]
    ui_public_path: Option<String>,
}

impl Web {
    pub(super) fn apply(self, config: &mut Config) {
        config.web.codec = self.ui_codec_endpoint;
        config.web.codec_pass_access_token = self.ui_codec_pass_access_token;
        config.web.public_path = self.ui_public_path;
    }
}
