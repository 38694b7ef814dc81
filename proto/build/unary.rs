//! Routes the generated unary RPCs through `src/unary.rs`. Public signatures do not change.
//!
//! tonic has no hook for this, so its output is edited. The build fails if a new version generates other code.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::path::Path;

use prost_types::FileDescriptorSet;

pub fn rewrite(descriptors: &FileDescriptorSet, out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut routes = BTreeMap::<&str, Vec<String>>::new();
    let mut messages = BTreeSet::new();
    for file in &descriptors.file {
        let package = file.package();
        for service in &file.service {
            for method in &service.method {
                if !method.client_streaming() && !method.server_streaming() {
                    let route = format!("\"/{package}.{}/{}\"", service.name(), method.name());
                    routes.entry(package).or_default().push(route);
                    messages.extend([method.input_type(), method.output_type()]);
                }
            }
        }
    }
    for (package, routes) in routes {
        let path = out_dir.join(format!("{package}.rs"));
        let mut code = fs::read_to_string(&path)?;
        for route in routes {
            rewrite_client(&mut code, &route)
                .and_then(|()| rewrite_server(&mut code, &route))
                .ok_or(format!(
                    "unexpected generated code for {route}; update {}",
                    file!()
                ))?;
        }
        fs::write(path, code)?;
    }
    let types: String = messages
        .iter()
        .map(|name| name.replace(".baton.", "crate::").replace(".v1.", "::") + ",\n")
        .collect();
    Ok(fs::write(
        out_dir.join("unary_messages.rs"),
        format!("messages! {{\n{types}}}\n"),
    )?)
}

fn rewrite_client(code: &mut String, route: &str) -> Option<()> {
    const CALL: &str = "self.inner.unary(req, path, codec).await";
    let at = code.find(route)?;
    let start = code[..at].rfind("self.inner\n")?;
    let end = at + code[at..].find(CALL)? + CALL.len();
    // The replaced text must be the body of one function.
    (!code[start..end].contains(" fn ")).then_some(())?;
    let replacement = format!(
        "let request = crate::unary::erase_request(request.into_request());
            crate::unary::decode_response(crate::unary::call(&mut self.inner, request, {route}).await?)"
    );
    code.replace_range(start..end, &replacement);
    Some(())
}

fn rewrite_server(code: &mut String, route: &str) -> Option<()> {
    let start = code.find(&format!("{route} => {{"))?;
    let (arm, _) = code[start..].split_once("\n                }\n")?;
    let (method, _) = arm[arm.find("<T as ")?..].split_once('(')?;
    let replacement = format!(
        "{route} => {{
            let grpc = tonic::server::Grpc::new(crate::unary::ErasedCodec)
                .apply_compression_config(self.accept_compression_encodings, self.send_compression_encodings)
                .apply_max_message_size_config(self.max_decoding_message_size, self.max_encoding_message_size);
            crate::unary::serve(grpc, self.inner.clone(), req, |service, request| Box::pin(async move {{
                let request = crate::unary::decode_request(request)?;
                Ok(crate::unary::erase_response({method}(&service, request).await?))
            }}))"
    );
    let end = start + arm.len();
    code.replace_range(start..end, &replacement);
    Some(())
}
