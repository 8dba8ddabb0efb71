//! The names by which the images differ.

/// An image that uses this crate.
#[derive(Clone, Copy, Debug)]
pub struct Image {
    /// Such as `modbus`. It is part of the variables' names, and begins the default topic and client ID.
    pub name: &'static str,
    /// What its files are called in messages, such as `map`. In capitals, it ends the variable with their path.
    pub document: &'static str,
}

impl Image {
    /// The name of one of its variables, such as `SAMPAN_MODBUS_TOPIC` for `TOPIC`.
    pub fn variable(self, suffix: &str) -> String {
        format!("SAMPAN_{}_{suffix}", self.name).to_ascii_uppercase()
    }

    /// The name of the variable that limits the memory for loading its files.
    pub(crate) fn memory_variable(self) -> String {
        self.variable(&format!("{}_MEMORY", self.document))
    }
}

#[cfg(test)]
pub(crate) const EXAMPLE: Image = Image { name: "example", document: "map" };
