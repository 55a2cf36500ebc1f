//! The process's title, which follows the configuration (`set-proc-title`).

use std::path::Path;

use slotwise_foundation::base::title::Title;
use slotwise_foundation::config::Config;

/// The memory of the title, and the parts of it that do not come from the configuration.
pub struct ProcessTitle {
    memory: Title,
    program: Vec<u8>,
    file: Option<Vec<u8>>,
}

impl ProcessTitle {
    /// Shows the title of a program that was called `program` and given this file. `None` if titles are switched off or
    /// impossible. The title replaces the process's arguments, which cannot be read afterwards.
    pub fn begin(config: &Config, program: Vec<u8>, file: Option<&Path>) -> Option<Self> {
        if !config.set_proc_title {
            return None;
        }
        let mut title = ProcessTitle {
            memory: Title::take()?,
            program,
            file: file.map(|path| path.as_os_str().as_encoded_bytes().to_vec()),
        };
        title.show(config);
        Some(title)
    }

    /// Shows what the configuration says now.
    pub fn show(&mut self, config: &Config) {
        let text = config.title(&self.program, self.file.as_deref());
        self.memory.show(&text);
    }
}
