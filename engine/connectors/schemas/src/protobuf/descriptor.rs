//! Descriptors from `.proto` texts, descriptor sets and the registry, without `protoc`.

use std::path::{Path, PathBuf};

use arrow::datatypes::Fields;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DescriptorPool, FieldDescriptor, FileDescriptor, MessageDescriptor};
use protox::file::{ChainFileResolver, DescriptorSetFileResolver, File, FileResolver, GoogleFileResolver, IncludeFileResolver};
use tiderace_base::error::{Code, Diagnostic, Result};

use super::PROTOBUF;
use crate::datum::position;
use crate::registry::Registered;

/// The longest schema file.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// How deeply an option's value may nest. protox limits nested messages, but evaluates options by unbounded recursion.
const OPTION_DEPTH_MAX: usize = 16;
/// The name of the text that is compiled.
const MAIN: &str = "the-schema.proto";

/// Google's `google/type/*.proto`, compiled. Confluent's registry takes them for granted, so schemas have no references to them.
/// `google-types.sh` regenerates the file.
const GOOGLE_TYPES: &[u8] = include_bytes!("google-types.desc");

/// Declarations that match Confluent's own, which it takes for granted too.
const CONFLUENT_TYPES: [(&str, &str); 2] = [
    (
        "confluent/type/decimal.proto",
        "syntax = 'proto3'; package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    (
        "confluent/meta.proto",
        "syntax = 'proto3'; package confluent; import 'google/protobuf/descriptor.proto';
         message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
         extend google.protobuf.FileOptions { Meta file_meta = 1088; }
         extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
         extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
         extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
         extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }",
    ),
];

struct Texts {
    files: Vec<(String, String)>,
    keeps_custom_options: bool,
}

impl FileResolver for Texts {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let (_, text) = self.files.iter().find(|(of, _)| of == name).ok_or_else(|| protox::Error::file_not_found(name))?;
        // Some clients register a compiled file, and some registries return it unchanged.
        match BASE64_STANDARD.decode(text).ok().and_then(|bytes| FileDescriptorProto::decode(&bytes[..]).ok()) {
            Some(file) => Ok(FileDescriptorProto { name: Some(name.to_owned()), ..file }.into()),
            None if self.keeps_custom_options => File::from_source(name, text),
            None => Ok(without_custom_options(File::from_source(name, text)?.file_descriptor_proto().clone()).into()),
        }
    }
}

/// Removes options that may nest too deeply. Those that affect the encoding are plain values.
struct ShallowOptions(ChainFileResolver);

impl FileResolver for ShallowOptions {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.0.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let file = self.0.open_file(name)?;
        let mut descriptor = file.file_descriptor_proto().clone();
        // Closing brackets may be inside strings, so they aren't counted.
        let depth_max = |option: &UninterpretedOption| option.name.len() + option.aggregate_value().matches(['{', '<']).count();
        let has_removed = remove_options(&mut descriptor, |option| depth_max(option) > OPTION_DEPTH_MAX);
        Ok(if has_removed { descriptor.into() } else { file })
    }
}

/// Removes options such as `(confluent.field_meta)`, which don't affect the encoding.
fn without_custom_options(mut file: FileDescriptorProto) -> FileDescriptorProto {
    file.service.clear();
    remove_options(&mut file, |option| option.name.iter().any(|part| part.is_extension));
    file
}

/// Removes these options and the source locations, which refer to them by index. Returns whether there were any.
fn remove_options(file: &mut FileDescriptorProto, is_removed: impl Fn(&UninterpretedOption) -> bool) -> bool {
    let mut has_removed = false;

    macro_rules! strip {
        ($items:expr) => {
            for options in IntoIterator::into_iter($items).filter_map(|item| item.options.as_mut()) {
                has_removed |= options.uninterpreted_option.iter().any(&is_removed);
                options.uninterpreted_option.retain(|option| !is_removed(option));
            }
        };
    }

    file.source_code_info = None;
    strip!([&mut *file]);
    strip!(&mut file.extension);
    strip!(&mut file.service);
    strip!(file.service.iter_mut().flat_map(|service| &mut service.method));

    let mut messages = Vec::from_iter(&mut file.message_type);
    let mut enums = Vec::from_iter(&mut file.enum_type);
    while let Some(message) = messages.pop() {
        strip!([&mut *message]);
        strip!(message.field.iter_mut().chain(&mut message.extension));
        strip!(&mut message.oneof_decl);
        strip!(&mut message.extension_range);
        messages.extend(&mut message.nested_type);
        enums.extend(&mut message.enum_type);
    }

    for one in enums {
        strip!([&mut *one]);
        strip!(&mut one.value);
    }

    has_removed
}

/// `folder`: imports are looked for in it and above it.
pub fn compile(schema: &Registered, folder: Option<&Path>) -> Result<FileDescriptor, String> {
    let attempt = |keeps_custom_options| {
        let texts = |files| Texts { files, keeps_custom_options };
        let mut files = ChainFileResolver::new();
        files.add(GoogleFileResolver::new());
        files.add(texts([(MAIN.to_owned(), schema.text.clone())].into_iter().chain(schema.references.clone()).collect()));

        for folder in folder.into_iter().flat_map(Path::ancestors) {
            files.add(IncludeFileResolver::new(folder.to_owned()));
        }
        files.add(DescriptorSetFileResolver::decode(GOOGLE_TYPES).map_err(|e| e.to_string())?);
        files.add(texts(CONFLUENT_TYPES.map(|(name, text)| (name.to_owned(), text.to_owned())).to_vec()));
        let mut compiler = protox::Compiler::with_file_resolver(ShallowOptions(files));

        // Its `Debug` form has file, line and column.
        compiler.open_file(MAIN).map_err(|e| format!("{e:?}"))?;
        compiler.descriptor_pool().get_file_by_name(MAIN).ok_or_else(|| "the file is empty".to_owned())
    };

    // Kafka Connect uses custom options without importing them. Removing them loses line numbers, so the first error is kept.
    attempt(true).or_else(|error| attempt(false).map_err(|_| error)).map_err(|error| {
        let has_edition = schema.text.lines().any(|line| line.split('=').next().is_some_and(|word| word.trim() == "edition"));
        if has_edition { "Protobuf editions are not supported; use proto2 or proto3 syntax".to_owned() } else { error }
    })
}

/// Finds a message by its Protobuf name or generated Java class name; without a name, the file's first.
pub fn message(file: &FileDescriptor, class: Option<&str>) -> Result<MessageDescriptor, String> {
    let Some(class) = class else { return file.messages().next().ok_or_else(|| "the schema defines no message".to_owned()) };
    let pool = file.parent_pool();
    let dotted = format!(".{}", class.replace('$', "."));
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
        [] => Err(format!("message '{class}' not found; the schema defines {}", names(&file.messages().collect::<Vec<_>>()))),
        several => Err(format!("message name '{class}' is ambiguous: it matches {}", names(several))),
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
        let unusable = |why: String| Diagnostic::new(Code::InvalidOption, format!("invalid Protobuf schema: {why}"));
        let (text, folder) = match self {
            Self::Text(text) => (text.clone(), None),
            Self::File(path) => {
                let unreadable =
                    |e: std::io::Error| Diagnostic::new(Code::FileUnreadable, format!("cannot read '{}': {e}", path.display()));
                if path.metadata().map_err(unreadable)?.len() > FILE_BYTES_MAX {
                    return Err(unusable(format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20)));
                }

                let bytes = std::fs::read(path).map_err(unreadable)?;
                if path.extension().is_none_or(|end| end != "proto") {
                    let hint = "unless its name ends in .proto, the file must be a descriptor set from protoc --include_imports --descriptor_set_out";
                    let pool = DescriptorPool::decode(&bytes[..]).map_err(|e| unusable(e.to_string()).hint(hint))?;
                    let file = pool.files().last().ok_or_else(|| unusable("the file is empty".into()))?;
                    return Ok((message(&file, class).map_err(unusable)?, None));
                }

                (String::from_utf8_lossy(&bytes).into_owned(), path.parent())
            }
        };

        let file = compile(&Registered::alone(PROTOBUF, &text), folder).map_err(unusable)?;
        Ok((message(&file, class).map_err(unusable)?, Some(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEPTH: usize = 5000;

    fn compiled(text: &str) -> Result<FileDescriptor, String> {
        compile(&Registered::alone(PROTOBUF, text), None)
    }

    #[test]
    fn deeply_nested_messages_are_refused_with_their_line() {
        let text = format!("syntax = 'proto3';\n{}{}", "message M {".repeat(DEPTH), "}".repeat(DEPTH));
        assert!(compiled(&text).is_err_and(|error| error.contains(".proto:2:") && error.contains("recursion limit")));
    }

    #[test]
    fn deeply_nested_options_are_ignored() {
        let nested = |open: &str, close: &str| format!("(x) = {{ {}{} }}", open.repeat(DEPTH), close.repeat(DEPTH));
        let options = [nested("m {", "}"), nested("s: '>' m <", ">"), format!("(x){}.s = ''", ".m".repeat(DEPTH))];
        for (kind, usage) in [
            ("File", "option @;"),
            ("Field", "message N { optional int32 n = 1 [@]; }"),
            ("EnumValue", "enum E { A = 0 [@]; }"),
            ("Method", "service S { rpc R (M) returns (M) { option @; } }"),
        ] {
            for option in &options {
                let text = format!(
                    "syntax = 'proto2'; import 'google/protobuf/descriptor.proto';
                     message M {{ repeated int32 a = 1 [packed = true]; optional M m = 2; optional string s = 3; }}
                     extend google.protobuf.{kind}Options {{ optional M x = 5000; }} {}",
                    usage.replace('@', option)
                );
                let first = compiled(&text).and_then(|file| message(&file, None));
                let packed = first.map(|first| first.get_field(1)?.options().get_field_by_name("packed")?.as_bool());
                assert_eq!(packed, Ok(Some(true)), "{kind}");
            }
        }
    }
}
