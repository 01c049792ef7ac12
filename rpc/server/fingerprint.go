package server

import (
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/redact"
)

// redactedHashVersion is the command version from which no node includes a secret in the hash.
const redactedHashVersion = 11

type fingerprintKey struct{}

// addRequestHash is an interceptor that hashes each request that has an idempotency key. The hash
// lets the state machine reject reuse of the key for a different request. Calls on the gRPC port
// are not hashed, because released clients expect a reused key to return the original response.
func (s *Server) addRequestHash(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	message, ok := req.(proto.Message)
	if !ok || mutationOf(req).GetToken() == "" || callerOf(ctx).via == cairn.ViaGRPC {
		return handler(ctx, req)
	}
	sum, err := hashRequest(message, s.cfg.State.View().CommandVersion())
	if err != nil {
		return nil, err
	}
	return handler(context.WithValue(ctx, fingerprintKey{}, sum), req)
}

// hashRequest returns the hash of the values that describe a change. It omits secrets, because the
// hash is fast and is stored unencrypted, so a reader of the state could test guesses against it.
func hashRequest(request proto.Message, commandVersion uint32) (uint64, error) {
	redacted, secrets := redact.Message(request)
	// An older leader hashes some secrets, and would take a retry for another request. The state
	// machine does not compare the hash 0.
	if len(secrets) > 0 && commandVersion < redactedHashVersion {
		return 0, nil
	}
	values := redacted.ProtoReflect()
	for _, name := range []protoreflect.Name{"mutation", "no_wait"} {
		if field := values.Descriptor().Fields().ByName(name); field != nil {
			values.Clear(field)
		}
	}
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(redacted)
	if err != nil {
		return 0, fmt.Errorf("request: %w: %w", err, cairn.ErrInvalid)
	}
	return xxhash.Sum64(data), nil
}

// requestHashOf returns the hash that addRequestHash stored in ctx, or 0 if there is none.
func requestHashOf(ctx context.Context) uint64 {
	sum, _ := ctx.Value(fingerprintKey{}).(uint64)
	return sum
}
