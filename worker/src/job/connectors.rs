//! The connectors, formats and protocols of this build: the engine's own, and those of its cargo features.

use tiderace_engine::connect::Connectors;
use tiderace_pgwire::OtherProtocol;

/// What the SQL port speaks besides PostgreSQL's protocol.
pub(crate) const PROTOCOLS: &[OtherProtocol] = &[
    #[cfg(feature = "flight")]
    tiderace_flight::accept,
];

const FEATURES: &[fn(Connectors) -> Connectors] = &[
    tiderace_webhook::register,
    #[cfg(feature = "kafka")]
    tiderace_kafka::register,
    #[cfg(feature = "kafka")]
    tiderace_hybrid::register,
    #[cfg(feature = "postgres")]
    tiderace_postgres::register,
    #[cfg(feature = "redis")]
    tiderace_redis::register,
    #[cfg(feature = "delta")]
    tiderace_delta::register,
    #[cfg(feature = "iceberg")]
    tiderace_iceberg::register,
    #[cfg(feature = "mongodb")]
    tiderace_mongodb::register,
    #[cfg(feature = "mysql")]
    tiderace_mysql::register,
    #[cfg(feature = "http")]
    tiderace_http::register,
    #[cfg(feature = "clickhouse")]
    tiderace_clickhouse::register,
    #[cfg(feature = "flight")]
    tiderace_flight::register,
    #[cfg(feature = "schemas")]
    tiderace_schemas::register,
];

/// The connectors of this build.
pub(crate) fn all() -> Connectors {
    FEATURES.iter().fold(Connectors::default(), |connectors, register| register(connectors))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tiderace_engine::connect::Connector;

    use super::*;

    /// A connector without rules of its own has those of the releases.
    #[test]
    fn released_options_keep_their_effect_on_edits() {
        let names = "blackhole datagen delta filesystem hybrid iceberg jdbc kafka memory mongodb-cdc nexmark postgres-cdc print \
                     redis upsert-kafka webhook";
        let declared = all();
        for spec in names.split(' ').filter_map(|name| declared.connector(name)).map(Connector::spec) {
            let rules = declared.edit_rules(spec.name);
            let released = Connectors::default().with_connector(Connector::new(spec)).edit_rules(spec.name);
            for key in spec.options.iter().map(|option| option.key) {
                assert_eq!(rules.effect(key), released.effect(key), "{}: {key}", spec.name);
                assert_eq!(rules.column_of(key), released.column_of(key), "{}: {key}", spec.name);
            }

            let table = |topic: &str| {
                BTreeMap::from([("connector".to_owned(), spec.name.to_owned()), ("topic".to_owned(), topic.to_owned())])
            };
            for rules in [rules, released] {
                assert_eq!(rules.keeps_position([&table("a"), &table("a;b")], true).is_some(), spec.name.ends_with("kafka"));
                assert_eq!(rules.keeps_position([&table("a"), &table("b")], false), None);
            }
        }
    }
}
