//! Descriptors from `.proto` texts, descriptor sets and the registry, without `protoc`.

use std::path::{Path, PathBuf};

use arrow::datatypes::Fields;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, FieldDescriptor, FileDescriptor, MessageDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver, IncludeFileResolver};
use tiderace_base::error::{Code, Diagnostic, Result};

use super::PROTOBUF;
use crate::datum::position;
use crate::registry::Registered;

/// The longest schema file.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The name of the text that is compiled.
const MAIN: &str = "the-schema.proto";

/// Imports that Confluent's registry takes for granted, so schemas have no references to them.
const BUILT_IN: [(&str, &str); 4] = [
    (
        "confluent/type/decimal.proto",
        "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    ("google/type/date.proto", "package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"),
    (
        "google/type/timeofday.proto",
        "package google.type; message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
    (
        "confluent/meta.proto",
        "package confluent; import 'google/protobuf/descriptor.proto';
         message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
         extend google.protobuf.FileOptions { Meta file_meta = 1088; }
         extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
         extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
         extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
         extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }",
    ),
];

struct Texts(Vec<(String, String)>);

impl FileResolver for Texts {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let (_, text) = self.0.iter().find(|(of, _)| of == name).ok_or_else(|| protox::Error::file_not_found(name))?;
        // Some clients register a compiled file, and some registries return it unchanged.
        match BASE64_STANDARD.decode(text).ok().and_then(|bytes| FileDescriptorProto::decode(&bytes[..]).ok()) {
            Some(file) => Ok(FileDescriptorProto { name: Some(name.to_owned()), ..file }.into()),
            None => File::from_source(name, text),
        }
    }
}

/// `folder`: imports are looked for in it and above it.
pub fn compile(schema: &Registered, folder: Option<&Path>) -> Result<FileDescriptor, String> {
    let mut files = ChainFileResolver::new();
    files.add(GoogleFileResolver::new());
    files.add(Texts([(MAIN.to_owned(), schema.text.clone())].into_iter().chain(schema.references.clone()).collect()));
    for folder in folder.into_iter().flat_map(Path::ancestors) {
        files.add(IncludeFileResolver::new(folder.to_owned()));
    }
    files.add(Texts(BUILT_IN.map(|(name, text)| (name.to_owned(), format!("syntax = 'proto3'; {text}"))).into()));
    let mut compiler = protox::Compiler::with_file_resolver(files);
    // Its `Debug` form has file, line and column.
    compiler.open_file(MAIN).map_err(|e| format!("{e:?}"))?;
    compiler.descriptor_pool().get_file_by_name(MAIN).ok_or_else(|| "it is empty".to_owned())
}

/// Finds a message by its Protobuf name or generated Java class name; without a name, the file's first.
pub fn message(file: &FileDescriptor, class: Option<&str>) -> Result<MessageDescriptor, String> {
    let Some(class) = class else { return file.messages().next().ok_or_else(|| "it has no message".to_owned()) };
    let (pool, dotted) = (file.parent_pool(), format!(".{}", class.replace('$', ".")));
    if let Some(exact) = pool.get_message_by_name(&dotted[1..]) {
        return Ok(exact);
    }
    // Java puts a package of its own and an outer class in front.
    let inner =
        |message: &MessageDescriptor| format!(".{}", message.full_name()[message.package_name().len()..].trim_start_matches('.'));
    let mut like: Vec<_> = pool.all_messages().filter(|message| dotted.ends_with(&inner(message))).collect();
    let longest = like.iter().map(|message| inner(message).len()).max();
    like.retain(|message| Some(inner(message).len()) == longest);
    let names = |all: &[MessageDescriptor]| all.iter().map(MessageDescriptor::full_name).collect::<Vec<_>>().join(", ");
    match &like[..] {
        [only] => Ok(only.clone()),
        [] => Err(format!("it has no message '{class}', but {}", names(&file.messages().collect::<Vec<_>>()))),
        several => Err(format!("'{class}' may mean {}", names(several))),
    }
}

/// The field for a column.
pub fn field(message: &MessageDescriptor, column: &str, columns: &Fields) -> Option<FieldDescriptor> {
    let fields: Vec<_> = message.fields().collect();
    position(fields.iter().map(FieldDescriptor::name), column, columns).map(|at| fields[at].clone())
}

/// A schema supplied in the table's options.
#[derive(Clone)]
pub enum DescriptorSource {
    Text(String),
    /// Read when the job starts, since its files may be unavailable during validation.
    File(PathBuf),
}

impl DescriptorSource {
    /// The message, and the schema's text unless it came compiled.
    pub fn load(&self, class: Option<&str>) -> Result<(MessageDescriptor, Option<String>)> {
        let unusable = |why: String| Diagnostic::new(Code::InvalidOption, format!("the schema of Protobuf can't be used: {why}"));
        let (text, folder) = match self {
            Self::Text(text) => (text.clone(), None),
            Self::File(path) => {
                let unreadable =
                    |e: std::io::Error| Diagnostic::new(Code::FileUnreadable, format!("'{}' can't be read: {e}", path.display()));
                if path.metadata().map_err(unreadable)?.len() > FILE_BYTES_MAX {
                    return Err(unusable(format!("its file has more than {} MiB", FILE_BYTES_MAX >> 20)));
                }
                let bytes = std::fs::read(path).map_err(unreadable)?;
                if path.extension().is_none_or(|end| end != "proto") {
                    let hint =
                        "a file whose name doesn't end in .proto must come from protoc --include_imports --descriptor_set_out";
                    let pool = DescriptorPool::decode(&bytes[..]).map_err(|e| unusable(e.to_string()).hint(hint))?;
                    let file = pool.files().last().ok_or_else(|| unusable("it is empty".into()))?;
                    return Ok((message(&file, class).map_err(unusable)?, None));
                }
                (String::from_utf8_lossy(&bytes).into_owned(), path.parent())
            }
        };
        let file = compile(&Registered::alone(PROTOBUF, &text), folder).map_err(unusable)?;
        Ok((message(&file, class).map_err(unusable)?, Some(text)))
    }
}
