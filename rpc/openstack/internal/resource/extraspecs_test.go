package resource

import (
	"maps"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestPlacementAgreesWithPoolLists checks that a type's shares are placed on exactly the pools that
// the scheduler's list shows for the type.
func TestPlacementAgreesWithPoolLists(t *testing.T) {
	pools := []*pb.Pool{
		{Name: "n/Fast", Node: "n", Driver: "zfs", Total: 100 * gib, Capabilities: []string{"snapshot", "replicate", "volume_smb"}, Protocols: []string{"nfs", "smb", "iscsi"}},
		{Name: "n/bulk", Node: "n", Driver: "lvm", Total: 900 * gib, Capabilities: []string{"thick"}, Protocols: []string{"nfs", "iscsi"}},
	}
	for _, c := range []struct {
		format           cairn.Format
		key, value, want string
	}{
		{"files", "vendor:option", "x", "Fast bulk"},
		{"files", "unknown", "x", ""},
		{"files", "capabilities:vendor_name", "open source", "Fast bulk"},
		{"files", "vendor_name", "s!= other", "Fast bulk"},
		{"files", "vendor_name", "other", ""},
		{"files", "driver_handles_share_servers", "True", "Fast bulk"},
		{"files", "driver_handles_share_servers", "False", "Fast bulk"},
		{"files", "share_backend_name", "FAST", "Fast"},
		{"files", "share_backend_name", `"] || true || ["`, ""},
		{"files", "pool_name", "<or> bulk <or> other", "bulk"},
		{"files", "pool_name", "<or> <or>", ""},
		{"files", "pool_name", "<in> as", "Fast"},
		{"files", "pool_name", "s< c", "bulk"},
		{"files", "pool_name", ">= 1", ""},
		{"files", "storage_protocol", "NFS", "Fast bulk"},
		{"files", "storage_protocol", "NFS_CIFS", "Fast"},
		{"files", "storage_protocol", "<in> CIFS", "Fast"},
		{"files", "storage_protocol", "CEPHFS", ""},
		{"files", "thin_provisioning", "<is> False", "bulk"},
		{"files", "total_capacity_gb", "= 500", "bulk"},
		{"files", "total_capacity_gb", "<= 100", "Fast"},
		{"files", "total_capacity_gb", "== NaN", ""},
		{"files", "snapshot_support", "True", "Fast"},
		{"files", "snapshot_support", "False", "Fast bulk"},
		{"files", "replication_type", "dr", "Fast"},
		{"files", "replication_type", "writable", "Fast"},
		{"files", "writable_replica_support", "<is> False", "bulk"},
		{"block", "replication_type", "writable", ""},
		{"files", "driver", "lvm", "bulk"},
		{"block", "storage_protocol", "iSCSI", "Fast bulk"},
		{"block", "storage_protocol", "FC", ""},
		{"block", "provisioning:type", "thick", "bulk"},
		{"files", "replication_type", "sync", ""},
		{"block", "replication_type", "sync", "Fast"},
		{"block", "replication_enabled", "<is> True", "Fast"},
		{"block", "capabilities:replication", "<is> True", "Fast"},
		{"block", "capabilities:replication", "<is> False", "Fast bulk"},
		{"files", "compression", "<is> True", "Fast"},
		{"files", "dedupe", "True", "Fast"},
		{"files", "dedupe", "False", "Fast bulk"},
		{"block", "multiattach", "<is> False", "Fast bulk"},
	} {
		t.Run(c.key+"="+c.value, func(t *testing.T) {
			specs := map[string]string{c.key: c.value}
			settings := translateSpecs(c.format, specs, nil)
			request := placement.Request{Size: gib, Fit: fsm.Fit{Type: &cairn.ShareType{
				Specs: settings, Driver: settings["driver"], Replication: cairn.ReplicationType(settings[replicationSpec]),
				Snapshots: c.format == cairn.FormatFiles && settings[SnapshotsSpec] == "true",
			}}}
			if c.format == cairn.FormatBlock {
				request.Protocol = cairn.ProtocolISCSI
			} else if request.Type.Replication == cairn.ReplicationWritable {
				request.Type.Format, request.Type.Replication, request.Protocol = c.format, cairn.ReplicationSync, cairn.ProtocolSMB
			}
			var listed, placed []string
			for _, p := range pools {
				if MatchesSpecs(PoolCapabilities(p, c.format), specs) {
					listed = append(listed, PoolName(p))
				}
				why, err := placement.IncompatibilityReason(request, candidateOf(p))
				if err != nil {
					t.Fatal(err)
				}
				if why == "" {
					placed = append(placed, PoolName(p))
				}
			}
			if strings.Join(listed, " ") != c.want || strings.Join(placed, " ") != c.want {
				t.Errorf("listed %v and placed %v with the filter %q, want %q", listed, placed, settings[filterSpec], c.want)
			}
		})
	}
}

func candidateOf(p *pb.Pool) placement.Candidate {
	row := &cairn.Pool{Name: PoolName(p), Driver: p.GetDriver(), Total: p.GetTotal(), Capabilities: []cairn.Capability{cairn.CapLiveSnapshot}}
	for _, capability := range p.GetCapabilities() {
		row.Capabilities = append(row.Capabilities, cairn.Capability(capability))
	}
	for _, protocol := range p.GetProtocols() {
		row.Protocols = append(row.Protocols, cairn.Protocol(protocol))
	}
	return placement.Candidate{Pool: row, Node: &cairn.Node{State: cairn.NodeUp}}
}

func TestExtraSpecsFollowChangesThroughCairn(t *testing.T) {
	type specs = map[string]string
	for name, c := range map[string]struct {
		format             cairn.Format
		set, changed, want specs
	}{
		"verbatim": {
			format: "block", set: specs{"k": "v", "multiattach": "<is> true", "rebuild_after": "60s"}, changed: specs{"rebuild_after": "1m0s"},
			want: specs{"k": "v", "multiattach": "<is> true", "rebuild_after": "60s"},
		},
		"native share type": {
			format: "files", changed: specs{"snapshot_support": "true", "zfs:thick": "true", filterSpec: "size > 0"},
			want: specs{ShareServersSpec: "False", "snapshot_support": "True", "zfs:thick": "true", filterSpec: "size > 0"},
		},
		"changed and removed": {
			format: "block", set: specs{"multiattach": "<is> True", "replication_enabled": "<is> True"}, changed: specs{"multiattach": "false", replicationSpec: ""},
			want: specs{"multiattach": "False"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			settings, annotations, err := storedForm(c.format, c.set, nil)
			if err != nil {
				t.Fatal(err)
			}
			maps.Copy(settings, c.changed)
			if got := ExtraSpecs(&pb.ShareType{Format: string(c.format), Specs: settings, Annotations: annotations}); !maps.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestSynchronousSpecsReachTheType(t *testing.T) {
	settings, _, err := storedForm(cairn.FormatBlock, map[string]string{replicationSpec: "sync", "replication_enabled": "<is> True", cairn.SpecMinCopies: "1"}, nil)
	if err != nil || settings[replicationSpec] != "sync" || settings[cairn.SpecMinCopies] != "1" || settings[filterSpec] == noPool {
		t.Errorf("storedForm() = %v, %v", settings, err)
	}
}

func TestSpecsOfOtherDriversTakeEffect(t *testing.T) {
	type specs = map[string]string
	for name, c := range map[string]struct {
		set       specs
		key, want string
	}{
		"algorithm":          {specs{"zfsonlinux:compression": "gzip", "compression": "True"}, "zfs:compression", "gzip"},
		"Cairn's spec wins":  {specs{"zfsonlinux:compression": "gzip", "zfs:compression": "lz4"}, "zfs:compression", "lz4"},
		"compression":        {specs{"capabilities:compression": "<is> True"}, "zfs:compression", "on"},
		"no deduplication":   {specs{"dedupe": "False"}, "zfs:dedup", "off"},
		"the pool's default": {specs{"k": "v"}, "zfs:compression", ""},
		"former replication": {specs{"capabilities:replication": "<is> True"}, replicationSpec, "dr"},
		"scoped replication": {specs{"capabilities:replication_enabled": "<is> True"}, replicationSpec, "dr"},
	} {
		settings, annotations, err := storedForm(cairn.FormatBlock, c.set, nil)
		if err != nil || settings[c.key] != c.want {
			t.Errorf("%s: got %v, %v, want %s=%s", name, settings, err, c.key, c.want)
		}
		if got := ExtraSpecs(&pb.ShareType{Format: "block", Specs: settings, Annotations: annotations}); !maps.Equal(got, c.set) {
			t.Errorf("%s: clients read %v", name, got)
		}
	}
}
