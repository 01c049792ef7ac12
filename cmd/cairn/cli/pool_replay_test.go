package cli

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func TestReplayListsLostWrites(t *testing.T) {
	replicas := []node.ReplayedReplica{
		{Name: "p/intact", Path: "/a"},
		{Name: "p/db", Path: "/b", Loss: &mirror.ReplayLoss{Blocks: block.Ranges{{Start: 4096, End: 12288}}, HasUnknown: true}},
	}
	const want = `These bytes lack writes. Save this list, because the command cannot print it again.
NAME  PATH  BYTES
p/db  /b    4096-12287
p/db  /b    unknown: a part of the log is gone, so any block may lack a flushed write
`
	if _, got, _ := strings.Cut(string(formatReplayed(replicas)), "\n\n"); got != want {
		t.Errorf("the list is\n%swant\n%s", got, want)
	}
	if got := string(formatReplayed(replicas[:1])); strings.Contains(got, "lack") {
		t.Errorf("without a loss, the output is\n%s", got)
	}
}
