//! Sends the unary RPCs of tonic's generated services through `unary.rs`. tonic's generator has no option for that.

const CODEC: &str = "let codec = crate::codec::Codec::default();";
const CLIENT_CALL: &str = "self.inner.unary(req, path, codec)";
const SERVER_CALL: &str = "grpc.unary(method, req)";

/// Returns the rewritten code of a generated module, and the number of calls that it has redirected.
pub fn redirect(generated: &str) -> (String, usize) {
    let generated = generated.replace("B: Body + ", "B: Body<Data = Bytes> + ");
    // The code of each RPC makes a codec, and then calls tonic once.
    let mut rpcs = generated.split(CODEC);
    let (mut code, mut redirected) = (rpcs.next().unwrap_or_default().to_owned(), 0);
    for rpc in rpcs {
        if rpc.contains(CLIENT_CALL) || rpc.contains(SERVER_CALL) {
            redirected += 1;
            code += &rpc
                .replace(CLIENT_CALL, "crate::unary::call(&mut self.inner, req, path)")
                .replace("tonic::server::Grpc::new(codec)", "crate::unary::Server::new()");
        } else {
            code.extend([CODEC, rpc]);
        }
    }
    (code, redirected)
}
