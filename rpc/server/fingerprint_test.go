package server

import (
	"context"
	"fmt"
	"testing"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRequestHashOmitsSecrets(t *testing.T) {
	public := &pb.AddRepositoryRequest{Name: "s3", Location: "s3:https://s3.example/bucket"}
	withSecrets := &pb.AddRepositoryRequest{Mutation: newMutation("one"), Password: "a", AccessKeyId: "b", SecretAccessKey: "c"}
	proto.Merge(withSecrets, public)
	for name, test := range map[string]struct {
		request proto.Message
		version uint32
		hashed  proto.Message // nil if the request gets no hash
	}{
		"secrets":                    {withSecrets, redactedHashVersion, public},
		"secrets during an upgrade":  {withSecrets, redactedHashVersion - 1, nil},
		"none during an upgrade":     {public, redactedHashVersion - 1, public},
		"secret in a nested message": {&pb.PutDocumentRequest{Document: &pb.Document{Key: "k", Secret: "a"}}, redactedHashVersion, &pb.PutDocumentRequest{Document: &pb.Document{Key: "k"}}},
	} {
		var want uint64
		if test.hashed != nil {
			data, err := proto.Marshal(test.hashed)
			if err != nil {
				t.Fatal(err)
			}
			want = xxhash.Sum64(data)
		}
		if got, err := hashRequest(test.request, test.version); err != nil || got != want {
			t.Errorf("%s: got %x, %v; want %x", name, got, err, want)
		}
	}
}

func TestTraceOmitsSecretsThatAnErrorQuotes(t *testing.T) {
	var traced error
	s := &Server{cfg: Config{Trace: func(ctx context.Context, _, _ string, _ bool) (context.Context, func(error)) {
		return ctx, func(err error) { traced = err }
	}}}
	request := &pb.AddAlertRequest{Mutation: newMutation("one"), Password: "hunter2", WebhookUrl: "https://hooks.example/hunter2/path"}
	failure := fmt.Errorf("post %s as %s: %w", request.GetWebhookUrl(), request.GetPassword(), cairn.ErrInvalid)
	_, err := s.traceMutation(context.WithValue(t.Context(), callerKey{}, &caller{}), request, &grpc.UnaryServerInfo{}, func(context.Context, any) (any, error) { return nil, failure })
	if want := "post (secret) as (secret): " + cairn.ErrInvalid.Error(); fmt.Sprint(traced) != want || fmt.Sprint(err) != failure.Error() {
		t.Errorf("traced %v, want %s; returned %v", traced, want, err)
	}
}
