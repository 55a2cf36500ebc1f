//! How `requirepass` combines with a definition of the default user, in an ACL file or in a `user default` line.
//!
//! A password that was given is never ignored. An enabled default user must have it among its passwords, or the two contradict each
//! other. A disabled default user stays disabled, and loses `nopass`. An empty `requirepass` is no password, and contradicts nothing.

use super::catalog::Catalog;
use super::users::Users;

impl Users {
    /// Whether the default user is enabled, but does not have `password`.
    pub fn contradict(&self, password: &[u8]) -> bool {
        let user = self.default_user();
        !password.is_empty() && user.is_enabled() && !user.has_password(password)
    }

    /// Gives `password` to a disabled default user that has `nopass`, so that enabling the user does not open the server.
    #[must_use]
    pub fn with_disabled_default_protected(self, password: &[u8], catalog: &Catalog) -> Self {
        let user = self.default_user();
        match !user.is_enabled() && user.needs_no_password() {
            true => self.with_default_password(password, catalog),
            false => self,
        }
    }

    /// Whether the default user is enabled here, and is disabled in `other` or lacks one of its passwords or its `nopass` flag there.
    pub fn default_has_logins_beyond(&self, other: &Users) -> bool {
        let user = self.default_user();
        let other = other.default_user();
        let is_shared = |hash: &[u8]| other.passwords().any(|known| known == hash);
        let gains_nopass = user.needs_no_password() && !other.needs_no_password();
        user.is_enabled()
            && (!other.is_enabled() || gains_nopass || !user.passwords().all(is_shared))
    }
}
