package server

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestReplacedPoolNamesVolumesWithOtherReplicas(t *testing.T) {
	db := []string{"default/db"}
	for name, test := range map[string]struct {
		faulty []string // the first one is replaced
		want   *pb.ReplacePoolResponse
	}{
		"primary":              {[]string{"n1"}, &pb.ReplacePoolResponse{TakenOver: db}},
		"mirror":               {[]string{"n2"}, &pb.ReplacePoolResponse{Refetched: 1}},
		"primary, all missing": {[]string{"n1", "n2", "n3"}, &pb.ReplacePoolResponse{LostShares: db, RecoverableShares: db}},
		"mirror, all missing":  {[]string{"n2", "n1", "n3"}, &pb.ReplacePoolResponse{LostShares: db, RecoverableShares: db}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirrorFixture(t)
			f.keepMirrors("n2", "n3")
			poolOf := func(node string) *cairn.Pool {
				return f.machine.View().Pool(cairn.MakePoolID(f.nodeByName(node).id, "data"))
			}
			for _, node := range test.faulty {
				pool := *poolOf(node)
				pool.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "storage is missing"}
				f.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
			}
			if got, _ := planPoolReplacement(f.machine.View(), poolOf(test.faulty[0])); !proto.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}

func TestReplacedPoolNamesLostShareInRecycleBin(t *testing.T) {
	c, api := newFileServingCluster(t, "dir")
	c.createAvailableShare(api, &pb.CreateShareRequest{Name: "old", Size: gib})
	share := c.machine.View().ShareByName(cairn.DefaultProject, cairn.FormatFiles, "old")
	if _, err := api.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "old"}); err != nil {
		t.Fatal(err)
	}
	v := c.machine.View()
	got, _ := planPoolReplacement(v, v.Pool(v.Replica(share.Active).Pool))
	if want := (&pb.ReplacePoolResponse{LostShares: []string{"default/old (in the recycle bin)"}}); v.Share(share.ID).Bin.At == 0 || !proto.Equal(got, want) {
		t.Errorf("got %v for a share in %+v, want %v", got, v.Share(share.ID).Bin, want)
	}
}
