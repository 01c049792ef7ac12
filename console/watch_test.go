package console

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestClearUnusedFields(t *testing.T) {
	usage := &pb.Usage{Bytes: 7, At: "2026-01-01T00:00:00Z"}
	row := &pb.Share{Id: "1", Name: "docs", Usage: usage, Replicas: []*pb.Replica{{Node: "n1"}}}
	for _, test := range []struct {
		name   string
		fields []string
		want   *pb.Share
	}{
		{"plain field", []string{"name"}, &pb.Share{Id: "1", Name: "docs"}},
		{"complete message", []string{"usage"}, &pb.Share{Id: "1", Usage: usage}},
		{"nested field", []string{"usage.bytes"}, &pb.Share{Id: "1", Usage: &pb.Usage{Bytes: 7}}},
		{"paths into a list and a string", []string{"replicas.node", "name.x"}, &pb.Share{Id: "1"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			got := proto.Clone(row)
			(&watch{fields: test.fields}).clearUnusedFields(got.ProtoReflect(), "")
			if !proto.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}
