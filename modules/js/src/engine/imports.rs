//! What a script can import: the module `sampan`, and the files of its own version.

use std::rc::Rc;

use rquickjs::loader::{ImportAttributes, Loader, Resolver};
use rquickjs::module::Declared;
use rquickjs::{Ctx, Exception, Module, Result};

use crate::source::Source;

/// The name of the built-in module.
pub const BUILT_IN: &str = "sampan";

#[derive(Clone)]
pub struct Imports(pub Rc<Source>);

impl Resolver for Imports {
    fn resolve<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        base: &str,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> Result<String> {
        match name.strip_prefix("./") {
            Some(file) => Ok(file.to_owned()),
            None if name == BUILT_IN => Ok(name.to_owned()),
            None => {
                let why = format!("{base} cannot import \"{name}\": expected \"{BUILT_IN}\" or \"./FILE\"");
                Err(Exception::throw_message(ctx, &why))
            }
        }
    }
}

impl Loader for Imports {
    fn load<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> Result<Module<'js, Declared>> {
        let text = self.0.text(name).map_err(|why| Exception::throw_message(ctx, &why))?;
        let value = match name.rsplit_once('.') {
            Some((_, "js" | "mjs")) => return Module::declare(ctx.clone(), name, text),
            Some((_, "json")) => ctx.json_parse(text).map_err(|_| {
                let why = ctx.catch().as_exception().and_then(Exception::message).unwrap_or_default();
                Exception::throw_message(ctx, &format!("{name} is not valid JSON: {why}"))
            })?,
            _ => rquickjs::String::from_str(ctx.clone(), &text)?.into_value(),
        };
        let module = Module::declare(ctx.clone(), name, "export default import.meta.value;")?;
        module.meta()?.set("value", value)?;
        Ok(module)
    }
}
