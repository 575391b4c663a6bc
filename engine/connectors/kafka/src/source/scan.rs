//! What a source reads: which topics, from where, up to where.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaResult;
use regex::Regex;
use tiderace_base::record_stamp::RECORD_STAMP;

use super::offset::{self, PartitionOffset};
use crate::client::Client;
use crate::connect::{Options, Position, TableSpec, UPSERT_KEY};
use crate::error::Result;
use crate::options::{
    self, END_MODES, Kind, MISSING_TOPIC_TIMEOUT, ON_DATA_LOSS, READERS, RESUME_OFFSETS, SCAN_ACCEPT_LOSS, START_MODES,
};

#[derive(Clone, Debug)]
pub enum Topics {
    Named(Vec<String>),
    Pattern(Regex),
}

impl Topics {
    pub fn only(&self) -> Option<&str> {
        match self {
            Self::Named(names) if names.len() == 1 => Some(&names[0]),
            _ => None,
        }
    }

    /// Whether the table reads this topic. Its position also has those that an edit has removed, in case they come back.
    pub fn contains(&self, topic: &str) -> bool {
        match self {
            Self::Named(names) => names.iter().any(|name| name == topic),
            Self::Pattern(pattern) => pattern.is_match(topic),
        }
    }

    /// The named topics, or if `discovers`, those that match the pattern now.
    pub fn names(&self, client: &Client, discovers: bool) -> KafkaResult<Vec<String>> {
        match self {
            Self::Named(names) => Ok(names.clone()),
            Self::Pattern(pattern) if discovers => {
                let all = client.consumer.fetch_metadata(None, client.lookup_timeout())?;
                let matching =
                    all.topics().iter().filter(|topic| pattern.is_match(topic.name()) && !topic.name().starts_with("__"));
                Ok(matching.map(|topic| topic.name().to_owned()).collect())
            }
            Self::Pattern(_) => Ok(Vec::new()),
        }
    }
}

/// A start or end bound, not yet resolved to offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bound {
    Earliest,
    Latest,
    Group,
    /// Milliseconds since 1970.
    Time(i64),
    /// By partition.
    Offsets(BTreeMap<i32, i64>),
    /// How far a job has read, by topic and partition. It has read nothing of others.
    Read(BTreeMap<(String, i32), i64>),
}

/// The value of `scan.reader`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderChoice {
    Auto,
    Native,
    Librdkafka,
}

#[derive(Clone, Debug)]
pub struct Scan {
    pub table: String,
    pub topics: Topics,
    pub group: Option<String>,
    pub start: Bound,
    /// `auto.offset.reset`: applies only to the first start.
    pub reset: Option<&'static str>,
    pub end: Option<Bound>,
    /// How often new topics are looked for. `None`: new topics and partitions are found only at startup.
    pub discovery: Option<Duration>,
    pub continues_after_loss: bool,
    /// The value of [`SCAN_ACCEPT_LOSS`]. It applies to a partition whose position has a lower one.
    pub accepted_loss: u64,
    /// By topic id and partition.
    pub resume_offsets: BTreeMap<(String, i32), i64>,
    /// How long the brokers may call a topic unknown before it counts as deleted.
    pub missing_topic_timeout: Duration,
    pub reader: ReaderChoice,
    pub kind: Kind,
    /// Whether records can delete rows.
    pub has_deletes: bool,
    /// Whether the job keeps each key's last row, so that it needs only a key's last change.
    pub is_read_as_upserts: bool,
    /// Whether the job orders the records of a key by their stamps.
    pub has_stamps: bool,
}

impl Scan {
    /// The stored offsets of the topics that it reads.
    pub fn partitions(&self, positions: &[Position]) -> Result<Vec<PartitionOffset>> {
        Ok(offset::all(positions)?.into_iter().filter(|partition| self.topics.contains(&partition.topic)).collect())
    }

    /// Whether a replay needs no record of a partition from `offset` on.
    pub fn has_replayed(&self, partition: &(String, i32), offset: i64) -> bool {
        matches!(&self.end, Some(Bound::Read(ends)) if ends.get(partition).is_none_or(|end| offset >= *end))
    }

    /// Whether it may read records that are written after the start.
    pub fn reads_new_records(&self) -> bool {
        matches!(self.end, None | Some(Bound::Offsets(_)))
    }

    pub fn read(table: &TableSpec<'_>, kind: Kind) -> Result<Self> {
        let options = table.options;
        let topics =
            match options.parsed("topic-pattern", "a regular expression", |text| Regex::new(&format!("^(?:{text})$")).ok())? {
                Some(_) if options.text("topic").is_some() => {
                    return Err(options.invalid("topic-pattern", "cannot be combined with 'topic'"));
                }
                Some(pattern) => Topics::Pattern(pattern),
                None => Topics::Named(options::topics(options)?),
            };

        let start = match kind {
            Kind::Upsert => Bound::Earliest,
            Kind::Plain => bound(options, "scan.startup", START_MODES, &topics)?.unwrap_or(Bound::Group),
        };
        let discovery =
            options::duration(options, "scan.topic-partition-discovery.interval")?.unwrap_or(Duration::from_secs(300));
        let end = bound(options, "scan.bounded", END_MODES, &topics)?;
        let is_read_as_upserts =
            kind == Kind::Upsert || table.physical.fields().iter().any(|field| field.metadata().contains_key(UPSERT_KEY));

        Ok(Self {
            table: table.name.to_owned(),
            group: options.text("properties.group.id").map(str::to_owned),
            reset: options.choice("properties.auto.offset.reset", &["earliest", "latest", "none"])?,
            discovery: (end.is_none() && !discovery.is_zero()).then_some(discovery),
            continues_after_loss: options.choice("scan.on-data-loss", ON_DATA_LOSS)? == Some("continue"),
            accepted_loss: options.integer(SCAN_ACCEPT_LOSS)?.unwrap_or(0),
            resume_offsets: options
                .parsed(
                    RESUME_OFFSETS,
                    "of the form 'topic-id:ID,partition:0,offset:42;topic-id:ID,partition:1,offset:300'",
                    resume_offsets,
                )?
                .unwrap_or_default(),
            missing_topic_timeout: options::duration(options, MISSING_TOPIC_TIMEOUT)?.unwrap_or(Duration::from_secs(60)),
            reader: match options.choice("scan.reader", READERS)? {
                Some("native") => ReaderChoice::Native,
                Some("librdkafka") => ReaderChoice::Librdkafka,
                _ => ReaderChoice::Auto,
            },
            topics,
            start,
            end,
            kind,
            has_deletes: kind == Kind::Upsert,
            has_stamps: is_read_as_upserts && table.metadata.iter().any(|(_, key)| key == RECORD_STAMP),
            is_read_as_upserts,
        })
    }
}

fn bound(options: &Options, family: &str, modes: &[&str], topics: &Topics) -> Result<Option<Bound>> {
    let needed = |name: &str| {
        let key = format!("{family}.{name}");
        options.required(&key).map(|_| key.clone())
    };

    Ok(match options.choice(&format!("{family}.mode"), modes)? {
        Some("earliest-offset") => Some(Bound::Earliest),
        Some("latest-offset") => Some(Bound::Latest),
        Some("group-offsets") => Some(Bound::Group),
        Some("timestamp") => {
            options.integer(&needed("timestamp-millis")?)?.map(|ms| Bound::Time(i64::try_from(ms).unwrap_or(i64::MAX)))
        }
        Some("specific-offsets") => {
            let key = needed("specific-offsets")?;
            if topics.only().is_none() {
                return Err(options.invalid(&key, "requires exactly one 'topic'"));
            }
            options.parsed(&key, "of the form 'partition:0,offset:42;partition:1,offset:300'", offsets)?.map(Bound::Offsets)
        }
        _ => None,
    })
}

fn offsets(text: &str) -> Option<BTreeMap<i32, i64>> {
    let one = |pair: &str| {
        let (partition, offset) = pair.split_once(',')?;
        let partition: i32 = partition.trim().strip_prefix("partition:")?.parse().ok()?;
        let offset: i64 = offset.trim().strip_prefix("offset:")?.parse().ok()?;
        (partition >= 0 && offset >= 0).then_some((partition, offset))
    };
    text.trim_end_matches(';').split(';').map(one).collect()
}

fn resume_offsets(text: &str) -> Option<BTreeMap<(String, i32), i64>> {
    let one = |entry: &str| {
        let (id, rest) = entry.trim().strip_prefix("topic-id:")?.split_once(',')?;
        offsets(rest)?.pop_first().map(|(partition, offset)| ((id.to_owned(), partition), offset))
    };
    text.trim_end_matches(';').split(';').map(one).collect()
}
