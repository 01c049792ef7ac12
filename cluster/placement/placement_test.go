package placement

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const gib = int64(1) << 30

// newCandidate returns a candidate with an empty 100 GiB pool, modified by edits.
func newCandidate(nodeName, poolName string, edits ...func(*Candidate)) Candidate {
	id := cairn.NodeID("id-" + nodeName)
	c := Candidate{
		Pool: &cairn.Pool{
			ID: cairn.MakePoolID(id, poolName), Node: id, Name: poolName, Driver: "dir", Total: 100 * gib, OverSubscriptionPercent: 100,
			Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
			Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
		},
		Node: &cairn.Node{ID: id, Name: nodeName, State: cairn.NodeUp},
		Free: -1,
	}
	for _, edit := range edits {
		edit(&c)
	}
	return c
}

func newRequest(edits ...func(*Request)) Request {
	r := Request{Size: 10 * gib, Fit: fsm.Fit{Protocol: cairn.ProtocolWebDAV, Type: &cairn.ShareType{Name: "default", Format: cairn.FormatFiles}}}
	for _, edit := range edits {
		edit(&r)
	}
	return r
}

// placeAndExplain returns the results of both Place and Explain.
func placeAndExplain(req Request, candidates []Candidate) (*cairn.Pool, []Verdict, error) {
	verdicts, err := Explain(req, candidates)
	if err != nil {
		return nil, nil, err
	}
	chosen, err := Place(req, candidates)
	return chosen, verdicts, err
}

func TestFiltersRejectUnsuitablePools(t *testing.T) {
	fullType := func(r *Request) {
		r.Type = &cairn.ShareType{Name: "full", Format: cairn.FormatFiles, Snapshots: true, Clone: true, Revert: true}
	}
	overNFS := func(r *Request) {
		r.Protocol, r.Type = cairn.ProtocolNFS, &cairn.ShareType{Name: "copies", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR}
	}
	nfs := func(capabilities ...cairn.Capability) func(*Candidate) {
		return func(c *Candidate) {
			c.Pool.Protocols, c.Pool.Capabilities = []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolWebDAV}, capabilities
		}
	}
	xfs := newCandidate("n1", "data", func(c *Candidate) { c.Pool.Driver, c.Pool.Storage.FileSystem = "lvm", "xfs" })
	for _, tc := range []struct {
		name   string
		req    Request
		pool   Candidate
		filter string
		reason string
	}{
		{"fits", newRequest(), newCandidate("n1", "data"), "", ""},
		{"fits exactly", newRequest(func(r *Request) { r.Size = 100 * gib }), newCandidate("n1", "data"), "", ""},
		{"one byte too many", newRequest(func(r *Request) { r.Size = 100*gib + 1 }), newCandidate("n1", "data"), "capacity", "100GiB of 100GiB left"},
		{"mostly provisioned", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Provisioned = 97 * gib }), "capacity", "3GiB of 100GiB left"},
		{"overprovisioned", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Provisioned = 200 * gib }), "capacity", "0B of 100GiB left"},
		{"reserved", newRequest(func(r *Request) { r.Size = 9000 * gib }), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Total, c.Pool.ReservedPercent = 10000*gib, 20 }), "capacity", "7.81TiB of 7.81TiB left"},
		{"over-subscribed", newRequest(func(r *Request) { r.Size = 150 * gib }), newCandidate("n1", "data", func(c *Candidate) { c.Pool.OverSubscriptionPercent = 200 }), "", ""},
		{"thin: larger than what is free", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Free = gib }), "", ""},
		{"disk full", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Free = 0 }), "free space", "0B free on disk, 0B reserved"},
		{"into the reserve", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Free = 5 * gib; c.Pool.ReservedPercent = 10 }), "free space", "5GiB free on disk, 10GiB reserved"},
		{"thick: larger than what is free", newRequest(), newCandidate("n1", "data", func(c *Candidate) {
			c.Free, c.Pool.Capabilities = gib, append(slices.Clone(c.Pool.Capabilities), cairn.CapThick)
		}), "free space", "1GiB free on disk, 0B reserved"},
		{"thick: adopted, and larger than what is free", newRequest(func(r *Request) { r.Needs = []cairn.Capability{cairn.CapAdopt} }), newCandidate("n1", "data", func(c *Candidate) {
			c.Free, c.Pool.Capabilities = 0, append(slices.Clone(c.Pool.Capabilities), cairn.CapThick, cairn.CapAdopt)
		}), "", ""},
		{"smallest XFS", newRequest(func(r *Request) { r.Size = 300 << 20 }), xfs, "", ""},
		{"too small for XFS", newRequest(func(r *Request) { r.Size = 299 << 20 }), xfs, "size", "a share with xfs needs at least 300MiB"},
		{"standby that receives a small file system", newRequest(func(r *Request) { r.Size, r.Driver = 16<<20, "lvm" }), xfs, "", ""},
		{"clone of a small file system", newRequest(func(r *Request) { r.Size, r.Needs = 16<<20, []cairn.Capability{cairn.CapClone} }), xfs, "", ""},
		{"pool cannot zero data", newRequest(func(r *Request) {
			r.Type = &cairn.ShareType{Specs: map[string]string{cairn.SpecClear: cairn.ClearZero}}
		}), newCandidate("n1", "data"),
			"clear", "does not overwrite deleted data, which lvm:clear=zero requires; pools of thick volumes on LVM do"},
		{"node down", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Node.State = cairn.NodeDown }), "node", "the node is down"},
		{"node without a row", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Node = nil }), "node", "is not a member of the cluster"},
		{"draining", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Node.Draining = true }), "draining", "the node is draining"},
		{"frozen", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Frozen = true }), "frozen", "takes no new replicas until it is thawed"},
		{"pool fault", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "does not answer"} }), "fault", "pool: does not answer"},
		{"other driver", newRequest(func(r *Request) { r.Type.Driver = "zfs" }), newCandidate("n1", "data"), "driver", "is dir, type default wants zfs"},
		{"other protocol", newRequest(func(r *Request) { r.Protocol = cairn.ProtocolNFS }), newCandidate("n1", "data"), "protocol", "serves webdav, not nfs"},
		{"replicas over NFS", newRequest(overNFS), newCandidate("n1", "data", nfs(cairn.CapReplicate)), "protocol",
			"dir cannot create snapshots while clients of nfs write, which replicas need; use webdav, or another driver"},
		{"replicas over NFS with live snapshots", newRequest(overNFS), newCandidate("n1", "data", nfs(cairn.CapLiveSnapshot, cairn.CapReplicate)), "", ""},
		{"replicas requested for an unreplicated type", newRequest(func(r *Request) { r.Replicated = true }), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Capabilities = nil }), "capability", "driver dir cannot replicate"},
		{"replicas requested for an unreplicated type over NFS", newRequest(overNFS, func(r *Request) { r.Type.Replication, r.Replicated = "", true }), newCandidate("n1", "data", nfs(cairn.CapReplicate)), "protocol",
			"dir cannot create snapshots while clients of nfs write, which replicas need; use webdav, or another driver"},
		{"no replicas over NFS", newRequest(overNFS, func(r *Request) { r.Type.Replication = "" }), newCandidate("n1", "data", nfs()), "", ""},
		{"replicas over WebDAV", newRequest(overNFS, func(r *Request) { r.Protocol = cairn.ProtocolWebDAV }), newCandidate("n1", "data", nfs(cairn.CapReplicate)), "", ""},
		{"no gate", newRequest(overNFS, func(r *Request) { r.Type.Failover = cairn.FailoverAuto }), newCandidate("n1", "data", nfs(cairn.CapLiveSnapshot, cairn.CapReplicate)), "protocol",
			"its node cannot block clients of nfs, which failover=auto needs; the notes of the pool say why"},
		{"no protocol", newRequest(), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Protocols = nil }), "protocol", "serves no protocol, so not webdav"},
		{"volume", newRequest(func(r *Request) { r.Protocol, r.Type.Format = cairn.ProtocolNBD, cairn.FormatBlock }), newCandidate("n1", "data"), "protocol", "serves webdav, not nbd"},
		{"type's capabilities", newRequest(fullType), newCandidate("n1", "data"), "", ""},
		{"capability of the type", newRequest(fullType), newCandidate("n1", "data", func(c *Candidate) { c.Pool.Capabilities = []cairn.Capability{cairn.CapSnapshot} }), "capability", "driver dir cannot clone, revert"},
		{"capability of the request", newRequest(func(r *Request) { r.Needs = []cairn.Capability{cairn.CapAdopt} }), newCandidate("n1", "data"), "capability", "driver dir cannot adopt"},
		{"right zone", newRequest(func(r *Request) { r.Zone = "east" }), newCandidate("n1", "data", func(c *Candidate) { c.Node.Zone = "east" }), "", ""},
		{"other zone", newRequest(func(r *Request) { r.Zone = "east" }), newCandidate("n1", "data", func(c *Candidate) { c.Node.Zone = "west" }), "zone", "is in zone west, not in east"},
		{"no zone", newRequest(func(r *Request) { r.Zone = "east" }), newCandidate("n1", "data"), "zone", "is in no zone, not in east"},
		{"pinned here", newRequest(func(r *Request) { r.Pool = "id-n1/data" }), newCandidate("n1", "data"), "", ""},
		{"affinity", newRequest(func(r *Request) { r.Near = []Neighbour{{"share/docs", []cairn.NodeID{"id-n1"}}} }), newCandidate("n1", "data"), "", ""},
		{"affinity to shares on two nodes", newRequest(func(r *Request) {
			r.Near = []Neighbour{{"share/docs", []cairn.NodeID{"id-n1"}}, {"share/mail", []cairn.NodeID{"id-n2"}}}
		}), newCandidate("n1", "data"), "affinity", "is not on the node of share/mail"},
		{"anti-affinity", newRequest(func(r *Request) { r.Far = []Neighbour{{"share/docs", []cairn.NodeID{"id-n2", "id-n1"}}} }), newCandidate("n1", "data"),
			"anti-affinity", "the node has share/docs"},
		{"pinned elsewhere", newRequest(func(r *Request) { r.Pool = "id-n2/fast" }), newCandidate("n1", "data"), "pinned", "only pool fast of the requested node may take it"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chosen, verdicts, err := placeAndExplain(tc.req, []Candidate{tc.pool})
			v := verdicts[0]
			if v.Filter != tc.filter || v.Reason != tc.reason || v.Accepted != (tc.filter == "") {
				t.Errorf("filter %q, reason %q, accepted %v; want %q, %q", v.Filter, v.Reason, v.Accepted, tc.filter, tc.reason)
			}
			if (chosen != nil) != v.Accepted || (err == nil) != v.Accepted {
				t.Errorf("chosen %v, error %v", chosen, err)
			}
		})
	}
}

func TestPlacementErrorNamesEveryPool(t *testing.T) {
	_, _, err := placeAndExplain(newRequest(), []Candidate{
		newCandidate("n2", "data", func(c *Candidate) { c.Pool.Frozen = true }),
		newCandidate("n1", "fast", func(c *Candidate) { c.Pool.Driver, c.Pool.Protocols = "zfs", nil }),
		newCandidate("n1", "data", func(c *Candidate) { c.Provisioned = 97 * gib }),
	})
	want := "no pool fits a share of 10GiB: n1/data: capacity: 3GiB of 100GiB left; n1/fast: protocol: serves no protocol, so not webdav; " +
		"n2/data: frozen: takes no new replicas until it is thawed: no capacity"
	if err == nil || !strings.HasPrefix(err.Error(), "no pool fits a share of 10GiB: n1/data: capacity: ") || !errors.Is(err, cairn.ErrCapacity) {
		t.Fatalf("error %v", err)
	}
	if err.Error() != want {
		t.Errorf("error\n%s\nwant\n%s", err, want)
	}
	_, _, err = placeAndExplain(newRequest(func(r *Request) { r.Protocol = cairn.ProtocolNFS }), []Candidate{newCandidate("n1", "data")})
	if !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("Place() = %v, want ErrNotSupported, because no pool serves nfs", err)
	}
	_, _, err = placeAndExplain(newRequest(), nil)
	if !errors.Is(err, cairn.ErrCapacity) || !strings.Contains(err.Error(), "the cluster has no pools") {
		t.Errorf("error %v, want that there are no pools", err)
	}
}

func TestWeighersRankPools(t *testing.T) {
	for _, tc := range []struct {
		name  string
		pools []Candidate
		want  string
	}{
		{"more left", []Candidate{newCandidate("n1", "a", func(c *Candidate) { c.Provisioned = 50 * gib }), newCandidate("n2", "b")}, "id-n2/b"},
		{"fewer active replicas break a tie", []Candidate{newCandidate("n1", "a", func(c *Candidate) { c.Leaders = 9 }), newCandidate("n2", "b", func(c *Candidate) { c.Leaders = 8 })}, "id-n2/b"},
		{"free space outweighs active replicas", []Candidate{newCandidate("n1", "a", func(c *Candidate) { c.Leaders = 9 }), newCandidate("n2", "b", func(c *Candidate) { c.Provisioned, c.Leaders = 80*gib, 5 })}, "id-n1/a"},
		{"lowest ID among equals", []Candidate{newCandidate("n2", "b"), newCandidate("n1", "z"), newCandidate("n1", "c")}, "id-n1/c"},
		{"the best is rejected", []Candidate{newCandidate("n1", "a", func(c *Candidate) { c.Pool.Frozen = true }), newCandidate("n2", "b", func(c *Candidate) { c.Provisioned = 90 * gib })}, "id-n2/b"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chosen, verdicts, err := placeAndExplain(newRequest(), tc.pools)
			if err != nil || string(chosen.ID) != tc.want {
				t.Fatalf("chosen %v, error %v, want %s; verdicts %+v", chosen, err, tc.want, verdicts)
			}
		})
	}
}

func TestRandomPlacementsChooseValidPools(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		req := newRequest(func(r *Request) { r.Size = rapid.Int64Range(1, 200).Draw(t, "size") * gib })
		candidates := make([]Candidate, rapid.IntRange(0, 8).Draw(t, "pools"))
		for i := range candidates {
			candidates[i] = newCandidate(fmt.Sprint("n", rapid.IntRange(1, 3).Draw(t, "node")), fmt.Sprint("p", i), func(c *Candidate) {
				c.Pool.Total = rapid.Int64Range(0, 300).Draw(t, "total") * gib
				c.Pool.Frozen = rapid.Bool().Draw(t, "frozen")
				c.Provisioned = rapid.Int64Range(0, 300).Draw(t, "provisioned") * gib
				c.Free = rapid.Int64Range(-1, 300*gib).Draw(t, "free")
				c.Leaders = rapid.IntRange(0, 50).Draw(t, "leaders")
			})
		}
		chosen, verdicts, err := placeAndExplain(req, candidates)
		if len(verdicts) != len(candidates) {
			t.Fatalf("%d verdicts for %d pools", len(verdicts), len(candidates))
		}
		best := slices.MaxFunc(append(verdicts, Verdict{Score: -1}), func(a, b Verdict) int {
			switch {
			case a.Accepted != b.Accepted && a.Accepted, a.Accepted && b.Accepted && a.Score > b.Score:
				return 1
			case a.Accepted != b.Accepted || a.Accepted && a.Score < b.Score:
				return -1
			}
			return 0
		})
		if (chosen == nil) != (err != nil) || (chosen == nil) == best.Accepted {
			t.Fatalf("chosen %v, error %v, verdicts %+v", chosen, err, verdicts)
		}
		if chosen != nil {
			i := slices.IndexFunc(verdicts, func(v Verdict) bool { return v.Pool == chosen.ID })
			if !verdicts[i].Accepted || verdicts[i].Score < best.Score {
				t.Fatalf("chose %+v, best is %+v", verdicts[i], best)
			}
			at := candidates[slices.IndexFunc(candidates, func(c Candidate) bool { return c.Pool.ID == chosen.ID })]
			// The test's pools allow no over-subscription, so the share must fit into the total
			// size.
			if at.Provisioned+req.Size > at.Pool.Total || at.Pool.Frozen {
				t.Fatalf("chose %+v for %d bytes", at, req.Size)
			}
		}
		shuffled := rapid.Permutation(candidates).Draw(t, "order")
		again, verdictsAgain, _ := placeAndExplain(req, shuffled)
		if !reflect.DeepEqual(again, chosen) || fmt.Sprint(verdicts) != fmt.Sprint(verdictsAgain) {
			t.Fatalf("the order of the candidates changed the result: %v, then %v", chosen, again)
		}
	})
}
