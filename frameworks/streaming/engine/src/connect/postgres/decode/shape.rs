//! Validation of JSON against an ARRAY or ROW type. The column builder would turn a part that does not fit into NULL.

use std::sync::Arc;

use crate::batch::{DataType, Field, Schema};
use crate::encoding::json_nested::{Kind, Node};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::encoding::text::Timestamps;

#[derive(Debug)]
pub(super) enum Shape {
    List(Box<Shape>),
    Row(Vec<(String, Shape)>),
    /// A builder of one column, whose only row is overwritten by each value.
    Scalar(BatchBuilder),
}

impl Shape {
    pub(super) fn new(data_type: &DataType) -> Option<Shape> {
        Some(match data_type {
            DataType::List(item) => Shape::List(Box::new(Shape::new(item.data_type())?)),
            DataType::Struct(fields) => {
                let member = |field: &Arc<Field>| Some((field.name().clone(), Shape::new(field.data_type())?));
                Shape::Row(fields.iter().map(member).collect::<Option<_>>()?)
            }
            _ => {
                let schema = Arc::new(Schema::new(vec![Field::new("", data_type.clone(), true)]));
                Shape::Scalar(BatchBuilder::new(&schema, &Patterns::default()).ok()?)
            }
        })
    }

    /// Returns true if every declared part of the value is missing, null, or of its type.
    pub(super) fn fits(&mut self, json: &[u8]) -> bool {
        let node = std::str::from_utf8(json).ok().and_then(Node::parse);
        node.is_some_and(|node| self.fits_node(&node))
    }

    fn fits_node(&mut self, node: &Node<'_>) -> bool {
        match (self, &node.kind) {
            (_, Kind::Null) => true,
            (Shape::List(item), Kind::List(elements)) => elements.iter().all(|element| item.fits_node(element)),
            (Shape::Row(members), Kind::Object(_)) => members
                .iter_mut()
                .all(|(name, shape)| node.member(name).is_none_or(|member| shape.fits_node(member))),
            (Shape::Scalar(builder), kind) => {
                let text = match kind {
                    Kind::Text(text) => text,
                    _ if *builder.schema().field(0).data_type() == DataType::Binary => return false,
                    _ => node.text,
                };
                builder.column(0).put_text(text.as_bytes(), Timestamps::Milliseconds)
            }
            _ => false,
        }
    }
}
