package redact

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestMessageRemovesSecrets(t *testing.T) {
	newer := &pb.Share{Name: "docs"}
	newer.ProtoReflect().SetUnknown(protoreflect.RawFields("\xfa\x3f\x07hunter2")) // field 1023
	for name, test := range map[string]struct {
		message, want proto.Message
		secrets       []string
	}{
		"top level": {
			&pb.AddRepositoryRequest{Name: "s3", Password: "a", AccessKeyId: "b", SecretAccessKey: "c"}, &pb.AddRepositoryRequest{Name: "s3"}, []string{"a", "b", "c"},
		},
		"nested lists": {
			&pb.ListAttachmentsResponse{Attachments: []*pb.Attachment{
				{Host: "web1", Urls: []string{"a", "b"}}, {Connection: &pb.Connection{Data: &pb.ConnectionData{AuthPassword: new("c")}}},
			}},
			&pb.ListAttachmentsResponse{Attachments: []*pb.Attachment{{Host: "web1"}, {Connection: &pb.Connection{Data: &pb.ConnectionData{}}}}},
			[]string{"a", "b", "c"},
		},
		"bytes":          {&peerv1.JoinRequest{TokenId: "id", Secret: []byte("a")}, &peerv1.JoinRequest{TokenId: "id"}, []string{"a"}},
		"set, but empty": {&pb.ConnectionData{AuthPassword: new("")}, &pb.ConnectionData{}, nil},
		"public map":     {&pb.Share{Metadata: map[string]string{"a": "b"}}, &pb.Share{Metadata: map[string]string{"a": "b"}}, nil},
		"unknown field":  {newer, &pb.Share{Name: "docs"}, nil},
		"nil":            {(*pb.Share)(nil), (*pb.Share)(nil), nil},
	} {
		original := proto.Clone(test.message)
		got, secrets := Message(test.message)
		if slices.Sort(secrets); !proto.Equal(got, test.want) || !slices.Equal(secrets, test.secrets) {
			t.Errorf("%s: got %v and %q, want %v and %q", name, got, secrets, test.want, test.secrets)
		}
		if !proto.Equal(test.message, original) {
			t.Errorf("%s: the caller's message was changed", name)
		}
	}
}

func TestFieldsThatLookSecretAreMarked(t *testing.T) {
	looksSecret := regexp.MustCompile(`secret|passw|passphrase|credential|cookie|(^|_)(token|key|keytab|url|uri|export_name)s?(_|$)`)
	// The values say why a field is public.
	public := map[protoreflect.FullName]string{
		"cairn.v1.Mutation.token":            "identifies a request, and gives no access",
		"cairn.v1.ExportLocation.url":        "a client also needs an access rule",
		"cairn.v1.ConfigValue.key":           "a name",
		"cairn.v1.Document.key":              "a name",
		"cairn.peer.v1.ForeignObject.key":    "a sort key",
		"cairn.peer.v1.JoinRequest.token_id": "the secret is another field",

		"cairn.v1.Share.encryption_key_id":    "an ID",
		"cairn.v1.Snapshot.encryption_key_id": "an ID",
		"cairn.v1.Orphan.encryption_key_id":   "an ID",
		"cairn.peer.v1.Orphan.key_id":         "an ID",
		"cairn.v1.RotateKeyResponse.key_id":   "an ID",
	}
	var check func(protoreflect.MessageDescriptors)
	check = func(messages protoreflect.MessageDescriptors) {
		for i := range messages.Len() {
			message := messages.Get(i)
			if message.IsMapEntry() {
				continue
			}
			check(message.Messages())
			for j := range message.Fields().Len() {
				field := message.Fields().Get(j)
				isText := field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.BytesKind || field.IsMap()
				if !isText || isSecret(field) || !looksSecret.MatchString(string(field.Name())) || strings.HasSuffix(string(field.Name()), "page_token") {
					continue
				}
				if public[field.FullName()] == "" {
					t.Errorf("%s: looks like a secret; add [debug_redact = true], or list it as public in this test", field.FullName())
				}
				delete(public, field.FullName())
			}
		}
	}
	for file := range protoregistry.GlobalFiles.RangeFiles {
		if strings.HasPrefix(string(file.Package()), "cairn.") {
			check(file.Messages())
		}
	}
	for name := range public {
		t.Errorf("%s: is listed as public, but is marked or does not exist", name)
	}
}
