package server

import (
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type fingerprintKey struct{}

// addRequestHash is an interceptor that hashes each request that has an idempotency key. The hash
// lets the state machine reject reuse of the key for a different request. Calls on the gRPC port
// are not hashed, because released clients expect a reused key to return the original response.
func addRequestHash(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	message, ok := req.(proto.Message)
	if !ok || mutationOf(req).GetToken() == "" || callerOf(ctx).via == cairn.ViaGRPC {
		return handler(ctx, req)
	}
	values := proto.Clone(message).ProtoReflect()
	// Exclude these fields from the hash, because they do not describe the change itself. The hash
	// is fast and is stored, so it would also allow guessing a password.
	for _, name := range []protoreflect.Name{"mutation", "no_wait", "password", "old_password", "webhook_url", "heartbeat_url"} {
		if field := values.Descriptor().Fields().ByName(name); field != nil {
			values.Clear(field)
		}
	}
	// The hash is stored unencrypted, and would let a reader of the state guess the secret.
	if put, ok := values.Interface().(*pb.PutDocumentRequest); ok && put.GetDocument() != nil {
		put.Document.Secret = ""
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
