package server

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLongListIsTruncatedToMessageLimit checks that a huge list of share names, short or long, is
// truncated to the 4 MiB that clients accept.
func TestLongListIsTruncatedToMessageLimit(t *testing.T) {
	few := []string{"p/a", "p/b"}
	if got := truncateToMessageLimit(few); !slices.Equal(got, few) {
		t.Errorf("few: %q", got)
	}
	for _, pattern := range []string{"p/%d", "a-project-with-quite-a-long-name-that-is-still-allowed/a-share-with-quite-a-long-name-that-is-still-allowed-%d"} {
		names := make([]string, 1_000_000)
		for i := range names {
			names[i] = fmt.Sprintf(pattern, i)
		}
		got := truncateToMessageLimit(names)
		if size := proto.Size(&pb.DrainNodeResponse{Shares: got}); size > 4<<20-100_000 {
			t.Errorf("%s: %d bytes", pattern, size)
		}
		if last := fmt.Sprintf("and %d more", len(names)-len(got)+1); got[len(got)-1] != last {
			t.Errorf("%s: ends with %q, want %q", pattern, got[len(got)-1], last)
		}
	}
}
