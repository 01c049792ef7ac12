package cli

import (
	"bytes"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestShareColumnNamesVolumes(t *testing.T) {
	for name, test := range map[string]struct {
		shares []string
		want   string
	}{
		"volumes": {[]string{"volume/db", "volume/logs"}, "VOLUME"},
		"mixed":   {[]string{"volume/db", "volumes"}, "SHARE"},
		"empty":   {nil, "SHARE"},
	} {
		t.Run(name, func(t *testing.T) {
			var snapshots []*pb.Snapshot
			for _, share := range test.shares {
				snapshots = append(snapshots, &pb.Snapshot{ShareName: share})
			}
			var out bytes.Buffer
			snapshotView.writeTable(&out, printer{headers: true, terminal: true}, snapshots)
			if got, _, _ := strings.Cut(out.String(), " "); got != test.want {
				t.Errorf("the first header is %q, want %q", got, test.want)
			}
		})
	}
}
