//! The values of the catalog. Their PostgreSQL types are known from their columns.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, ListArray, StringViewArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Int64Type};
use pgwire::api::Type;

use crate::error::Result;
use crate::values::types;

pub(crate) type Row = Rc<[Value]>;

/// Sorted as by default in PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Flag(bool),
    Number(i64),
    Text(Rc<str>),
    /// An array, a vector or a record.
    List(Row),
    Null,
}

impl Value {
    pub fn list<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub fn flag(&self) -> Option<bool> {
        if let Self::Flag(flag) = self { Some(*flag) } else { None }
    }

    pub fn number(&self) -> Option<i64> {
        if let Self::Number(number) = self { Some(*number) } else { None }
    }

    pub fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub fn items(&self) -> Option<&[Self]> {
        if let Self::List(items) = self { Some(items) } else { None }
    }

    /// As if nothing were shared.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + self.text().map_or(0, str::len)
            + self.items().into_iter().flatten().map(Self::size_bytes).sum::<usize>()
    }

    /// Types that the catalog lacks become text.
    pub fn from_array(array: &ArrayRef) -> Result<Vec<Self>> {
        Ok(match array.data_type() {
            DataType::Boolean => array.as_boolean().iter().map(Self::from).collect(),
            DataType::List(_) => {
                let list =
                    |items: Option<ArrayRef>| items.map_or(Ok(Self::Null), |items| Self::from_array(&items).map(Self::list));
                array.as_list::<i32>().iter().map(list).collect::<Result<_>>()?
            }
            kind if kind.is_integer() => {
                types::cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().iter().map(Self::from).collect()
            }
            _ => types::cast(array, &DataType::Utf8View)?.as_string_view().iter().map(Self::from).collect(),
        })
    }

    pub fn to_array(values: &[&Self], to: &DataType) -> Result<ArrayRef> {
        let values = || values.iter().copied();
        match to {
            DataType::Boolean => Ok(Arc::new(BooleanArray::from_iter(values().map(Self::flag)))),
            DataType::List(item) => {
                let offsets = OffsetBuffer::from_lengths(values().map(|list| list.items().map_or(0, <[_]>::len)));
                let items = Self::to_array(&Vec::from_iter(values().filter_map(Self::items).flatten()), item.data_type())?;
                Ok(Arc::new(ListArray::try_new(
                    item.clone(),
                    offsets,
                    items,
                    Some(values().map(|list| !list.is_null()).collect()),
                )?))
            }
            _ if to.is_numeric() => types::cast(&Int64Array::from_iter(values().map(Self::number)), to),
            _ => types::cast(&StringViewArray::from_iter(values().map(Self::text)), to),
        }
    }
}

macro_rules! conversions {
    ($($from:ty => $variant:ident),*) => {$(
        impl From<$from> for Value {
            fn from(value: $from) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

conversions!(bool => Flag, i16 => Number, i32 => Number, u32 => Number, i64 => Number, &str => Text, String => Text);

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Which values a type has.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Kind {
    Flag,
    Number,
    /// An OID that is written as its object's name.
    Reference,
    Text,
    /// With the type of its elements. Vectors are written without braces, and counted from 0.
    List {
        element: Type,
        is_vector: bool,
    },
    Record,
    /// It is NULL in the catalog, or a time as text.
    Other,
}

impl Kind {
    pub fn of(pg_type: &Type) -> Self {
        match *pg_type {
            Type::BOOL => Self::Flag,
            Type::INT2 | Type::INT4 | Type::INT8 | Type::OID | Type::XID | Type::FLOAT4 => Self::Number,
            Type::REGCLASS | Type::REGTYPE | Type::REGPROC | Type::REGPROCEDURE | Type::REGNAMESPACE | Type::REGROLE => {
                Self::Reference
            }
            Type::TEXT | Type::NAME | Type::VARCHAR | Type::BPCHAR | Type::CHAR | Type::UNKNOWN | Type::JSON => Self::Text,
            Type::INT2_VECTOR => Self::List { element: Type::INT2, is_vector: true },
            Type::OID_VECTOR => Self::List { element: Type::OID, is_vector: true },
            Type::RECORD => Self::Record,
            _ => types::element(pg_type).map_or(Self::Other, |element| Self::List { element: element.clone(), is_vector: false }),
        }
    }

    pub fn element(pg_type: &Type) -> Option<Type> {
        if let Self::List { element, .. } = Self::of(pg_type) { Some(element) } else { None }
    }
}
