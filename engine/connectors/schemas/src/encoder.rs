//! Logic shared by all encoders: agree on a schema with the registry, and prefix records with its id.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use arrow::array::RecordBatch;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::RowKind;
use tiderace_connect::format::records::{Encoders, RecordEncoder, Records};

use crate::registry::{Proposal, Registered, Registry, Request, RequestStatus, Subject};

/// Writes records of one schema.
pub trait RowWriter: Send + Sync {
    /// Each record begins with `frame`.
    fn write(&self, frame: &[u8], rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()>;
}

/// A writer, or why the table doesn't fit the schema.
pub type Fitted = Result<Arc<dyn RowWriter>, String>;

/// Why a value can't be written. Each level of nesting puts its field's name in front.
pub struct Unwritable {
    path: Vec<String>,
    why: &'static str,
}

impl From<&'static str> for Unwritable {
    fn from(why: &'static str) -> Self {
        Self { path: Vec::new(), why }
    }
}

impl Unwritable {
    #[cold]
    pub fn within(mut self, field: &str) -> Self {
        self.path.insert(0, field.to_owned());
        self
    }
}

impl From<Unwritable> for Diagnostic {
    fn from(Unwritable { path, why }: Unwritable) -> Self {
        Self::new(Code::NotOfSchema, format!("cannot write column '{}': {why}", path.join(".")))
    }
}

pub fn unfit(why: String) -> Diagnostic {
    Diagnostic::new(Code::UnsupportedSchema, format!("the table does not match the schema: {why}"))
}

struct Bare(Arc<dyn RowWriter>);

pub fn bare(writer: impl Fn() -> Result<Arc<dyn RowWriter>> + Send + Sync + 'static) -> Encoders {
    Arc::new(move || Ok(Box::new(Bare(writer()?))))
}

impl RecordEncoder for Bare {
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        self.0.write(&[], rows, kinds, out)
    }
}

type Agreed = (u32, Arc<dyn RowWriter>);

struct Framed {
    /// Shared by all cores, so that they write the same schema.
    request: Arc<Mutex<Request<Agreed>>>,
    earlier: Arc<OnceLock<u32>>,
    agreed: Option<Agreed>,
}

pub fn framed(
    registry: Arc<Registry>,
    subject: Subject,
    propose: impl Fn() -> Result<Proposal> + Send + Sync + 'static,
    fit: impl Fn(&Registered) -> Fitted + Send + Sync + 'static,
) -> Encoders {
    let earlier = Arc::new(OnceLock::new());
    let preferred = earlier.clone();
    let request = Request::new(registry, move |client| subject.agree(client, &propose()?, preferred.get().copied(), &fit));
    let request = Arc::new(Mutex::new(request));
    Arc::new(move || Ok(Box::new(Framed { request: request.clone(), earlier: earlier.clone(), agreed: None })))
}

impl RecordEncoder for Framed {
    fn prefer_schema(&mut self, id: u32) {
        self.earlier.get_or_init(|| id);
    }

    fn schema_id(&self) -> Option<u32> {
        self.agreed.as_ref().map(|(id, _)| *id)
    }

    fn waits_for(&mut self) -> Result<Option<String>> {
        if self.agreed.is_none() {
            match self.request.lock().unwrap_or_else(PoisonError::into_inner).poll()? {
                RequestStatus::Pending(registry) => return Ok(Some(registry)),
                RequestStatus::Ready(agreed) => self.agreed = Some(agreed),
            }
        }
        Ok(None)
    }

    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let (id, writer) = self
            .agreed
            .as_ref()
            .ok_or_else(|| Diagnostic::new(Code::Internal, "rows were encoded before their schema was resolved"))?;
        let [a, b, c, d] = id.to_be_bytes();
        writer.write(&[0, a, b, c, d], rows, kinds, out)
    }
}
