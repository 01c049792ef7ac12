package console

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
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
			(&watch{key: []string{"id"}, fields: test.fields}).clearUnusedFields(got.ProtoReflect(), "")
			if !proto.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}

func TestWatchRejectsRowsWithoutKey(t *testing.T) {
	for name, test := range map[string]struct {
		text string
		want error
	}{
		"no id":         {`{"call": "SnapshotService/ListSchedules"}`, cairn.ErrInvalid},
		"unknown field": {`{"call": "SnapshotService/ListSchedules", "key": ["project", "owner"]}`, cairn.ErrInvalid},
		"valid":         {`{"call": "SnapshotService/ListSchedules", "key": ["project", "target"]}`, nil},
	} {
		if _, err := newWatch(0, test.text); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
}

func TestFaultsReachPagesWithoutStrayWords(t *testing.T) {
	const text = "pool n1/data: is frozen"
	stray := func() *pb.Fault { return &pb.Fault{Message: text + ": " + cairn.ErrPrecondition.Error()} }
	data, err := marshalForPage(&pb.Share{Fault: stray(), Replicas: []*pb.Replica{{Fault: stray()}}})
	if got := strings.Count(string(data), text+`"`); err != nil || got != 2 {
		t.Errorf("got %s, %v; want two faults that end after their reason", data, err)
	}
}
