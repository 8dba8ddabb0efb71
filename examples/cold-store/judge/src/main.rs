//! Tells how likely a compressor is failing. It gets `[[celsius, amperes], …]` for the last four readings, the oldest first.

use std::sync::LazyLock;

use rten::{LoadError, Model, ModelOptions, ValueView, op_registry};
use wstd::http::{Body, Error, Request, Response};

/// Lets an instance serve one request after another, so that it loads the model once.
#[cfg(target_family = "wasm")]
#[used]
#[unsafe(link_section = "sampan.reuse")]
static REUSE_INSTANCES: u8 = 1;

/// With only the operators that the model uses, the module has a fraction of the size.
static MODEL: LazyLock<Result<Model, LoadError>> = LazyLock::new(|| {
    // A pod has no threads, so rten must compute on this one. The call fails only if there is a pool already.
    rayon::ThreadPoolBuilder::new().num_threads(1).use_current_thread().build_global().ok();
    ModelOptions::with_ops(op_registry!(MatMul, Add, Sigmoid)).load_file("/model/compressor.onnx")
});

#[wstd::http_server]
async fn main(mut request: Request<Body>) -> Result<Response<Body>, Error> {
    let model = MODEL.as_ref().map_err(|error| Error::msg(format!("the model does not load: {error}")))?;
    if request.uri().path() == "/ready" {
        return Ok(Response::new("ready\n".into()));
    }
    let readings: [[f32; 2]; 4] = serde_json::from_slice(request.body_mut().contents().await?)?;
    let input = ValueView::from_shape([1, 8], readings.as_flattened())?;
    let ([_, _], scores) = model.run_one(input.into(), None)?.into_shape_vec::<f32, 2>()?;
    Ok(Response::new(serde_json::to_string(&scores.first())?.into()))
}
