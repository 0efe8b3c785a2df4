//! Roles of a caller, in the whole cluster and in single namespaces.

use std::collections::BTreeMap;

use everstep_base::config::{Permission, Role};

/// A set of roles, as a bit mask with the same values as in Temporal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Roles(u8);

impl Roles {
    pub const WORKER: Self = Self(1);
    pub const READER: Self = Self(2);
    pub const WRITER: Self = Self(4);
    pub const ADMIN: Self = Self(8);

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns true if the two sets have a role in common.
    pub const fn overlap(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl From<Role> for Roles {
    fn from(role: Role) -> Self {
        match role {
            Role::Worker => Self::WORKER,
            Role::Read => Self::READER,
            Role::Write => Self::WRITER,
            Role::Admin => Self::ADMIN,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Permissions {
    cluster: Roles,
    namespaces: BTreeMap<String, Roles>,
}

impl Permissions {
    pub fn add(&mut self, permission: &Permission) {
        let roles = match &permission.namespace {
            Some(namespace) => self.namespaces.entry(namespace.clone()).or_default(),
            None => &mut self.cluster,
        };
        *roles = roles.or(permission.role.into());
    }

    pub fn in_cluster(&self) -> Roles {
        self.cluster
    }

    pub fn in_namespace(&self, name: &str) -> Roles {
        self.cluster.or(self.namespaces.get(name).copied().unwrap_or_default())
    }

    /// Returns the union of the caller's roles in the cluster and in all namespaces.
    pub fn anywhere(&self) -> Roles {
        self.namespaces.values().fold(self.cluster, |all, &roles| all.or(roles))
    }
}

impl<'a> FromIterator<&'a Permission> for Permissions {
    fn from_iter<I: IntoIterator<Item = &'a Permission>>(all: I) -> Self {
        let mut permissions = Self::default();
        all.into_iter().for_each(|permission| permissions.add(permission));
        permissions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_in_the_cluster_count_in_every_namespace() {
        let all: Vec<Permission> =
            ["temporal-system:read", "orders:write"].map(|text| text.parse().expect("a permission")).into();
        let permissions: Permissions = all.iter().collect();
        assert_eq!(permissions.in_cluster(), Roles::READER);
        assert_eq!(permissions.in_namespace("orders"), Roles::READER.or(Roles::WRITER));
        assert_eq!(permissions.in_namespace("other"), Roles::READER);
        assert_eq!(permissions.anywhere(), Roles::READER.or(Roles::WRITER));
    }
}
