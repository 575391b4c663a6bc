//! Traversal of logical plans and expressions. DataFusion's walks are compiled once for each closure, which made up a third of
//! this crate's code. These pass every closure as `dyn FnMut`. Clippy forbids calling DataFusion's directly.
#![allow(clippy::disallowed_methods)]

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};

type Visitor<'f, Node> = &'f mut dyn FnMut(Node) -> Result<TreeNodeRecursion>;
type VisitorOfRefs<'f, Node> = &'f mut dyn FnMut(&Node) -> Result<TreeNodeRecursion>;
type Rewriter<'f, Node> = &'f mut dyn FnMut(Node) -> Result<Transformed<Node>>;

/// The methods of [`TreeNode`] with the same names.
pub(crate) trait Walk: TreeNode {
    fn apply<'n>(&'n self, mut each: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        TreeNode::apply::<Visitor<'_, &'n Self>>(self, &mut each)
    }

    fn apply_children<'n>(&'n self, mut each: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        TreeNode::apply_children::<Visitor<'_, &'n Self>>(self, &mut each)
    }

    fn exists(&self, mut matches: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        TreeNode::exists::<&mut dyn FnMut(&Self) -> Result<bool>>(self, &mut matches)
    }

    fn map_children(self, mut each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::map_children::<Rewriter<'_, Self>>(self, &mut each)
    }

    fn transform_down(self, mut each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_down::<Rewriter<'_, Self>>(self, &mut each)
    }

    fn transform_up(self, mut each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_up::<Rewriter<'_, Self>>(self, &mut each)
    }
}

impl<Node: TreeNode> Walk for Node {}

/// The walks that only [`LogicalPlan`] has. Their names differ from DataFusion's, as a type's own methods hide those of a trait.
pub(crate) trait PlanWalk: Sized {
    /// [`LogicalPlan::apply_expressions`]
    fn apply_exprs(&self, each: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// [`LogicalPlan::map_expressions`]
    fn map_exprs(self, each: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>>;

    /// [`LogicalPlan::apply_with_subqueries`]
    fn apply_nested(&self, each: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// [`LogicalPlan::transform_down_with_subqueries`]
    fn transform_down_nested(self, each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// [`LogicalPlan::transform_up_with_subqueries`]
    fn transform_up_nested(self, each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;
}

impl PlanWalk for LogicalPlan {
    fn apply_exprs(&self, mut each: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        self.apply_expressions::<VisitorOfRefs<'_, Expr>>(&mut each)
    }

    fn map_exprs(self, mut each: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>> {
        self.map_expressions::<Rewriter<'_, Expr>>(&mut each)
    }

    fn apply_nested(&self, mut each: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        self.apply_with_subqueries::<VisitorOfRefs<'_, Self>>(&mut each)
    }

    fn transform_down_nested(self, mut each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.transform_down_with_subqueries::<Rewriter<'_, Self>>(&mut each)
    }

    fn transform_up_nested(self, mut each: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.transform_up_with_subqueries::<Rewriter<'_, Self>>(&mut each)
    }
}
