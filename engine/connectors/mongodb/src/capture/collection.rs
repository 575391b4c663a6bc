//! A connection to a collection that was checked for what capturing needs.

use std::sync::Arc;

use mongodb::Namespace;
use mongodb::bson::{RawDocument, RawDocumentBuf, Timestamp, rawdoc};
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::Monitor;

use crate::client::{Attempt, Connection, Fault, START_OVER};
use crate::offset::base64;
use crate::options::Settings;

const WIRE_VERSION_6_0: i32 = 17;
const WIRE_VERSION_7_0: i32 = 21;

pub struct Collection<'a> {
    pub settings: &'a Settings,
    pub connection: Connection,
    pub uuid: String,
    /// Orders its ids.
    pub collation: RawDocumentBuf,
    /// The time of the last committed write.
    pub opened_at: Timestamp,
    pub can_split_events: bool,
}

impl<'a> Collection<'a> {
    /// `uuid`: the collection that the job has read so far.
    pub fn open(settings: &'a Settings, uuid: Option<&str>, monitor: Arc<Monitor>, failures: u32) -> Attempt<Self> {
        let connection = Connection::open(&settings.server, &settings.namespace.db, monitor, failures)?;
        let hello = connection.run(rawdoc! { "hello": 1 })?;
        check_server(settings, &hello)?;

        let (uuid, options) = describe(&connection, &settings.namespace, uuid)?;
        let has_images = options.get_document("changeStreamPreAndPostImages").and_then(|images| images.get_bool("enabled"));
        if settings.layout.has_images && !has_images.unwrap_or(false) {
            let name = &settings.namespace.coll;
            return Err(not_set_up(
                format!("'scan.full-changelog' requires pre- and post-images, which '{}' does not keep", settings.namespace),
                &format!("run db.runCommand({{collMod: {name:?}, changeStreamPreAndPostImages: {{enabled: true}}}})"),
            ));
        }

        let committed = hello.get_document("lastWrite").and_then(|last| last.get_document("majorityOpTime")?.get_timestamp("ts"));
        Ok(Self {
            settings,
            connection,
            uuid,
            collation: options.get_document("collation").map_or_else(|_| rawdoc! { "locale": "simple" }, ToOwned::to_owned),
            opened_at: committed.map_err(|_| Fault::Unavailable("no write has reached a majority of the members".into()))?,
            can_split_events: hello.get_i32("maxWireVersion")? >= WIRE_VERSION_7_0,
        })
    }

    pub fn check_not_replaced(&self) -> Attempt<()> {
        describe(&self.connection, &self.settings.namespace, Some(&self.uuid)).map(drop)
    }
}

fn check_server(settings: &Settings, hello: &RawDocument) -> Attempt<()> {
    let (problem, hint) = if hello.get_str("msg").is_ok_and(|kind| kind == "isdbgrid") {
        ("is a sharded cluster, which is not supported", "capture it with Debezium, and read that topic")
    } else if hello.get("setName")?.is_none() {
        ("is not a member of a replica set", "start it with --replSet and run rs.initiate(); one member is enough")
    } else if hello.get_i32("maxWireVersion")? < WIRE_VERSION_6_0 {
        ("is older than version 6.0", "upgrade the server")
    } else {
        return Ok(());
    };
    Err(not_set_up(format!("{} {problem}", settings.server), hint))
}

/// Returns the collection's UUID and options.
fn describe(connection: &Connection, namespace: &Namespace, expected: Option<&str>) -> Attempt<(String, RawDocumentBuf)> {
    let reply = connection.run(rawdoc! { "listCollections": 1, "filter": { "name": namespace.coll.as_str() } })?;
    let found = reply.get_document("cursor")?.get_array("firstBatch")?;
    if found.is_empty() {
        return Err(match expected {
            Some(_) => changed(namespace, "dropped or renamed"),
            None => {
                not_set_up(format!("collection '{namespace}' does not exist"), "check 'database' and 'collection', or create it")
            }
        });
    }

    let found = found.get_document(0)?;
    let kind = found.get_str("type")?;
    if kind != "collection" {
        return Err(not_set_up(format!("'{namespace}' is a {kind}, which has no change stream"), "name an ordinary collection"));
    }

    let uuid = base64(found.get_document("info")?.get_binary("uuid")?.bytes);
    if expected.is_some_and(|expected| expected != uuid) {
        return Err(changed(namespace, "replaced by another of the same name"));
    }

    Ok((uuid, found.get_document("options")?.to_owned()))
}

fn not_set_up(message: String, hint: &str) -> Fault {
    Diagnostic::new(Code::CaptureNotSetUp, message).hint(hint).into()
}

pub fn changed(namespace: &Namespace, how: &str) -> Fault {
    Diagnostic::new(Code::CapturedTableChanged, format!("collection '{namespace}' was {how}")).hint(START_OVER).into()
}
