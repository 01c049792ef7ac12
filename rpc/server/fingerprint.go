package server

import (
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
)

type fingerprintKey struct{}

// addRequestHash is the interceptor that hashes a request with an idempotency key, so that the
// state machine can reject reuse of the key with other values. gRPC calls are not hashed, because
// released clients expect a reused key to return the original response.
func addRequestHash(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	message, ok := req.(proto.Message)
	if !ok || mutationOf(req).GetToken() == "" || callerOf(ctx).via == cairn.ViaGRPC {
		return handler(ctx, req)
	}
	values := proto.Clone(message).ProtoReflect()
	for _, name := range []protoreflect.Name{"mutation", "no_wait"} { // These fields do not describe the change itself.
		if field := values.Descriptor().Fields().ByName(name); field != nil {
			values.Clear(field)
		}
	}
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(values.Interface())
	if err != nil {
		return nil, fmt.Errorf("request: %w: %w", err, cairn.ErrInvalid)
	}
	return handler(context.WithValue(ctx, fingerprintKey{}, xxhash.Sum64(data)), req)
}

// requestHashOf returns the hash that addRequestHash stored in ctx, or 0 if there is none.
func requestHashOf(ctx context.Context) uint64 {
	sum, _ := ctx.Value(fingerprintKey{}).(uint64)
	return sum
}
