//! `CREATE OR REPLACE` of a table or a view. The new definition is bound first, so it may read the one that it replaces.

use super::{Catalog, Relation, RelationKey};
use crate::error::{PlanError, Result};
use crate::parse::name::QualifiedName;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::LogicalPlan;
use holdfast_common::catalog::DefinitionKind;

impl Catalog {
    /// The view that `ALTER VIEW … AS` replaces. A stored one is not bound, since its tables may be gone.
    pub(crate) fn altered_view(&self, name: &QualifiedName) -> Result<RelationKey> {
        let full_name = self.databases.full_name(name)?;
        let stored = self.databases.persistent.find_relation(&full_name);
        if !self.declares(name) && stored.is_some_and(|(key, _)| key.kind == DefinitionKind::View) {
            return Ok(RelationKey {
                name: full_name,
                temporary: false,
            });
        }
        match self.relation(name)? {
            (key, Relation::View { .. }) => Ok(key),
            _ => Err(PlanError::new(
                name.pos,
                format!("'{name}' is a table: ALTER VIEW needs a view"),
            )),
        }
    }

    /// Checks that a table replaces only a table, and a view only a view. Returns the views that go on reading a replaced view;
    /// those of a table are reported by [`Self::views_of_dropped`].
    pub(crate) fn prepare_replace(
        &mut self,
        name: &QualifiedName,
        temporary: bool,
        is_view: bool,
    ) -> Result<Vec<String>> {
        let key = RelationKey {
            name: self.databases.full_name(name)?,
            temporary,
        };
        let old = match (self.relations.get(&key), is_view) {
            (None, _) => return Ok(Vec::new()),
            (Some(Relation::View { plan, .. }), true) => plan,
            (Some(Relation::Table { .. }), false) => {
                self.dropped.insert(key.name);
                return Ok(Vec::new());
            }
            (Some(_), _) => {
                let (old, new) = if is_view {
                    ("table", "view")
                } else {
                    ("view", "table")
                };
                let text = format!("'{name}' is a {old}, which a {new} cannot replace: DROP it first");
                return Err(PlanError::new(name.pos, text));
            }
        };
        let reads_old = |node: &LogicalPlan| {
            Ok(
                matches!(node, LogicalPlan::SubqueryAlias(read) if read.alias.table() == key.name.name && read.input == *old),
            )
        };
        let readers = self.relations.iter().filter(|(_, relation)| match relation {
            Relation::View { plan, .. } => plan.exists(reads_old).unwrap_or_default(),
            Relation::Table { .. } => false,
        });
        Ok(readers.map(|(key, _)| key.name.short()).collect())
    }
}
