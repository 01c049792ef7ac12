package manifest

import (
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestLocalTypeYieldsToDeclaredOne(t *testing.T) {
	specs := map[string]string{"replication_type": "sync", cairn.SpecDefaultReplicas: "1"}
	builtIn := &pb.ShareType{Name: cairn.LocalType, Format: "block", Specs: specs, Description: cairn.BuiltInType(cairn.LocalType).Description}
	own := &pb.ShareType{Name: cairn.LocalType, Format: "block", Specs: specs}
	for name, c := range map[string]struct {
		stored     []*pb.ShareType
		text, want string
	}{
		"first volume":           {nil, "volumes: [{name: db, size: 1G, type: local}]", "create (1GiB, type local)"},
		"declared after use":     {[]*pb.ShareType{builtIn}, "types: [{name: local, format: files}]", "create"},
		"built-in one stays":     {[]*pb.ShareType{builtIn}, "types: []", ""},
		"own type can be pruned": {[]*pb.ShareType{own}, "types: []", "delete"},
	} {
		t.Run(name, func(t *testing.T) {
			plan, err := planFromManifestText(c.text, Listing{Types: c.stored}, Options{Prune: true, Types: true})
			if err != nil {
				t.Fatal(err)
			}
			got := ""
			for _, change := range plan.Changes {
				got += change.What
			}
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
