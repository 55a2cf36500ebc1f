//! What the control core publishes for the thread that serves metrics and the web page, and the connections that it
//! gets from there.

use crate::observe::Shown;

use super::core::Control;

impl Control {
    /// Called ten times a second, and when the ACL users change.
    pub(super) fn update_window(&mut self) {
        if self.config.http_port == 0 {
            return;
        }
        for connection in self.observatory.window.take_connections() {
            self.on_accepted(connection, true, false);
        }
        let shown = Shown {
            config: self.config.clone(),
            users: self.users.clone(),
            replication: Some(self.report()),
            cluster_is_up: self.bus.as_ref().map(|bus| !bus.is_down()),
            cluster_info: self.bus.as_ref().map(|bus| bus.info()),
            sentinel: None,
        };
        self.observatory.window.show(shown);
    }
}
