//! Implements the methods of gRPC services in a form that compiles quickly.
//!
//! `#[async_trait]` creates each future under lifetime bounds that name the service. The compiler then proves again for
//! each service that every type inside its futures is `Send`, which takes seconds for a whole node. These macros create
//! the futures in functions without such bounds.

/// Implements one method of a gRPC service, as `#[async_trait]` would.
macro_rules! grpc_method {
    (fn $method:ident($service:ident: &$handlers:ty, $request:ident: $message:ty) -> $reply:ty $body:block) => {
        fn $method<'service, 'future>(
            &'service self,
            request: tonic::Request<$message>,
        ) -> futures::future::BoxFuture<'future, Result<tonic::Response<$reply>, tonic::Status>>
        where
            'service: 'future,
            Self: 'future,
        {
            fn answer(
                $service: &$handlers,
                $request: tonic::Request<$message>,
            ) -> futures::future::BoxFuture<'_, Result<tonic::Response<$reply>, tonic::Status>> {
                Box::pin(async move $body)
            }
            answer(self, request)
        }
    };
}

/// Implements a service of unary calls with inherent methods of the same names and signatures.
macro_rules! unary_service {
    (impl $service:ident for $handlers:ident; $($method:ident($message:ty) -> $reply:ty;)*) => {
        impl $service for $handlers {
            $($crate::base::grpc_methods::grpc_method! {
                fn $method(service: &$handlers, request: $message) -> $reply {
                    $handlers::$method(service, request).await
                }
            })*
        }
    };
}

pub(crate) use {grpc_method, unary_service};
