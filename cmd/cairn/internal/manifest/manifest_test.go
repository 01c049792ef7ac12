package manifest

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"golang.org/x/text/encoding/unicode"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newLiveShare(name, protocol, typeName string, size int64) *pb.Share {
	return &pb.Share{
		Id: "id-" + name, Project: "web", Name: name, Format: string(cairn.Protocol(protocol).Traits().Format), Protocol: protocol, Type: typeName,
		Size: size, Status: "available", Replicas: []*pb.Replica{{}},
	}
}

// testListing returns the cluster state that all golden files use.
func testListing() Listing {
	docs, no, db := newLiveShare("docs", "nfs", "mirror", 10<<30), newLiveShare("no", "webdav", "default", 1e9+1), newLiveShare("db", "nbd", "volume", 20<<30)
	docs.Replicas, docs.ServiceAddress, docs.Metadata = []*pb.Replica{{}, {}}, "10.0.0.9/24", map[string]string{"owner": "ann", "1e3": "007"}
	no.Protected, no.Description, db.Bootable = true, "two\nlines", true
	moving, creating, deleting := newLiveShare("moving", "smb", "default", 1<<30), newLiveShare("new", "webdav", "plain", 1<<30), newLiveShare("gone", "webdav", "default", 1<<30)
	moving.Move, moving.Replicas, creating.Status, deleting.Status = &pb.Task{State: "running"}, []*pb.Replica{{}, {}}, "creating", "deleting"
	moving.Network = "office"
	v4, v6 := &pb.Addressing{Cidr: "10.0.0.0/24", First: "10.0.0.200", Last: "10.0.0.250", Gateway: "10.0.0.1"}, &pb.Addressing{Cidr: "fd00::/64", First: "fd00::10", Last: "fd00::20"}
	daily := &pb.BackupSchedule{When: "1d", Keep: "14", Repository: "offsite"}
	return Listing{
		Pools: []*pb.Pool{
			{Name: "n1/data", Driver: "dir", Location: "/var/lib/data", OverSubscriptionPercent: 100},
			{Name: "n1/second", Driver: "dir", Location: "/srv/second", Added: true, MaxSize: 1 << 40, ReservedPercent: 5, OverSubscriptionPercent: 200},
		},
		Settings: []*pb.Setting{
			{Kind: "protocol", Name: "nfs"}, {Kind: "protocol", Name: "smb", UpdatedAt: "then", Values: map[string]string{"encrypt": "true"}},
			{Kind: "repository", Name: "offsite", UpdatedAt: "then", Values: map[string]string{"repository": "/mnt/nas", "members": "true"}},
		},
		Projects: []*pb.Project{{Name: "web", BackupSchedule: daily}},
		Types: []*pb.ShareType{
			{Name: "default", Format: "files", Specs: map[string]string{"snapshot_support": "true", "replication_type": "dr"}},
			{Name: "mirror", Format: "files", Specs: map[string]string{"snapshot_support": "true", "replication_type": "dr", "failover": "auto", "max_rpo": "1m0s"}, BackupSchedule: daily},
			{Name: "plain", Format: "files", Specs: map[string]string{"snapshot_support": "false"}},
			{Name: "unused", Format: "files", Description: "old"},
			{Name: "volume", Format: "block", Specs: map[string]string{"snapshot_support": "true"}},
		},
		Quotas: []*pb.Quota{{
			Project: "web", Limits: &pb.Amounts{Shares: 10, Bytes: 1 << 40, Snapshots: -1, SnapshotBytes: -1},
			VolumeLimits: &pb.VolumeLimits{SnapshotBytes: new(int64(0))}, FootprintLimits: &pb.Footprint{Records: 100000, MetadataBytes: -1},
		}},
		Shares: []*pb.Share{db, docs, deleting, moving, creating, no},
		Rules: map[string][]*pb.AccessRule{"id-docs": {
			{Kind: "ip", Who: "10.0.0.7", Level: "rw", State: "active"}, {Kind: "ip", Who: "fd00::/64", Level: "ro", State: "active"},
			{Kind: "ip", Who: "10.0.0.8", Level: "rw", State: "denying"},
		}},
		Groups: []*pb.Group{{Id: "id-shop", Project: "web", Name: "shop", Failover: "snapshot", Members: []*pb.GroupMember{{Name: "volume/db"}, {Name: "share/docs"}}}},
		Schedules: []*pb.Schedule{
			{Target: "type/mirror", When: "1h", Keep: "24"}, {Target: "share/docs", Project: "web", When: "never"},
			{Target: "group/shop", Project: "web", When: "30 2 * * *", Keep: "14x1d"},
		},
		Backups: []*pb.BackupPlan{
			{Share: "volume/db", Project: "web", When: "1d", Keep: "7", Repository: "offsite"},
			{Share: "docs", Project: "web", When: "1d", Keep: "14", Repository: "offsite", InheritedFrom: "project/web"},
		},
		AddressRanges: []*pb.AddressRange{{Name: "san", Cidr: "fd00::/64", First: "fd00::10", Last: "fd00::20", Project: "web", Protocols: []string{"iscsi", "nbd"}}},
		Ranges: []*pb.SegmentRange{
			{Name: "lan", PhysicalNetwork: "lan", Kind: "flat", Project: "web", Used: new(int64(1))},
			{Name: "neutron", PhysicalNetwork: "overlay", Kind: "vxlan", FirstTag: 500, LastTag: 599, Neutron: true},
			{Name: "tenants", PhysicalNetwork: "overlay", Kind: "vxlan", FirstTag: 100, LastTag: 199, Ipv4: v4, Mtu: 1400},
		},
		SecurityServices: []*pb.SecurityService{{
			Id: "id-corp", Project: "web", Name: "corp", Kind: "active_directory", HasPassword: true,
			Directory: &pb.Directory{Domain: "corp.example", Dns: []string{"10.0.0.2"}, User: "joiner"},
		}},
		Networks: []*pb.ShareNetwork{{Id: "id-office", Project: "web", Name: "office", SecurityServices: []*pb.AttachedService{{Name: "corp"}}, Subnets: []*pb.Subnet{
			{Segment: &pb.Segment{PhysicalNetwork: "overlay", Kind: "vxlan", Tag: 100}, Ipv4: v4, Mtu: 1400},
			{Zone: "b", Segment: &pb.Segment{PhysicalNetwork: "lan", Kind: "flat"}, Ipv6: v6}, {RecordOnly: true},
			{Zone: "n", Segment: &pb.Segment{PhysicalNetwork: "overlay", Kind: "vxlan", Tag: 500}, Ipv4: v4, NeutronNetworkId: "net", NeutronSubnetId: "sub"},
		}}},
	}
}

// officeListing returns a project with a file server, and a share that is older.
func officeListing() Listing {
	team, old := newLiveShare("team", "smb", "default", 1<<30), newLiveShare("old", "smb", "default", 1<<30)
	team.Network, team.Durability, team.WarnAtPercent, old.Durability = "files", "flush", new(int32(0)), "always"
	return Listing{
		Types:  []*pb.ShareType{{Name: "default", Format: "files"}},
		Shares: []*pb.Share{old, team}, Quotas: []*pb.Quota{{Project: "web", Limits: &pb.Amounts{Shares: 10, Bytes: -1, Snapshots: -1, SnapshotBytes: -1}}},
		UserGroups: []*pb.UserGroup{{Project: "web", Name: "board", Users: []string{"bob"}}, {Project: "web", Name: "staff", Users: []string{"ann", "bob"}}},
		Networks: []*pb.ShareNetwork{{Id: "id-files", Project: "web", Name: "files", SecurityServices: []*pb.AttachedService{{Name: "corp"}}, Subnets: []*pb.Subnet{
			{Segment: &pb.Segment{Kind: string(cairn.SegmentNodes)}, Ipv4: &pb.Addressing{Cidr: "10.0.0.0/24", First: "10.0.0.240", Last: "10.0.0.240"}},
		}}},
	}
}

func planFromManifestText(text string, l Listing, o Options) (*Plan, error) {
	want, err := Parse(Scope{Default: "web"}, File{"f.yaml", []byte(text)})
	if err != nil {
		return nil, err
	}
	return Compare(want, FromListing(l), o)
}

// TestExportAndPlanMatchGoldenFiles runs the data-driven commands "export" and "plan [prune]
// [types] [member] [office]". The output shows each change's stage and line, and "?" if its dry run
// may fail.
func TestExportAndPlanMatchGoldenFiles(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			l := testListing()
			if d.HasArg("office") {
				l = officeListing()
				expectNoChanges(t, exportYAML(t, l), l)
			}
			if d.Cmd == "export" {
				return exportYAML(t, l)
			}
			if d.HasArg("member") {
				l.Backups, l.HidesBackups = nil, true
			}
			plan, err := planFromManifestText(d.Input, l, Options{Prune: d.HasArg("prune"), Types: d.HasArg("types")})
			if err != nil {
				return "error: " + err.Error()
			}
			var out strings.Builder
			for _, c := range plan.Changes {
				mark := ""
				if c.MayBeResolvedByEarlierChange(cairn.ErrNotFound) {
					mark = " ?"
				}
				if c.PasswordFile != "" {
					mark += " < " + strings.TrimSpace(c.PasswordFile+" "+c.SecretKeyFile)
				}
				fmt.Fprintf(&out, "stage %d, line %d: %s%s\n", c.Stage, c.Line, c, mark)
			}
			for _, s := range plan.Busy {
				fmt.Fprintf(&out, "busy: %s\n", s.GetName())
			}
			return fmt.Sprintf("%sretained: %d", &out, plan.Retained)
		})
	})
}

func exportYAML(t rapid.TB, l Listing) string {
	t.Helper()
	data, err := FromListing(l).Encode()
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func expectNoChanges(t rapid.TB, text string, l Listing) {
	t.Helper()
	plan, err := planFromManifestText(text, l, Options{Prune: true, Types: true})
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if len(plan.Changes) > 0 {
		t.Fatalf("changes: %v\n%s", plan.Changes, text)
	}
}

func TestExportThenApplyChangesNothing(t *testing.T) {
	texts := rapid.OneOf(rapid.String(), rapid.SampledFrom([]string{"no", "1e3", "007", "null", "~", "<<", "0x1F", "2024-01-02", " a", "\n b", "a: b # c", exportHeader}))
	rapid.Check(t, func(t *rapid.T) {
		l, s := testListing(), newLiveShare(rapid.SampledFrom([]string{"1e3", "null", "007", "yes", "1.10"}).Draw(t, "name"), "webdav", "default", 0)
		s.Size, s.Description = rapid.Int64Range(1, cairn.MaxSize).Draw(t, "size"), texts.Draw(t, "description")
		s.Metadata, l.Shares = rapid.MapOfN(texts, texts, 0, 3).Draw(t, "metadata"), append(l.Shares, s)
		text := exportYAML(t, l)
		expectNoChanges(t, text, l)
		m, err := Parse(Scope{}, File{"f.yaml", []byte(text)})
		if err != nil {
			t.Fatal(err)
		}
		if got := indexBy(m.projects[0].shares, (*share).ref)["share/"+s.GetName()]; got.size != s.GetSize() || !maps.Equal(got.metadata, s.GetMetadata()) {
			t.Fatalf("got %+v\n%s", got, text)
		}
	})
}

func TestEncodingAndSpellingDoNotChangePlan(t *testing.T) {
	l := testListing()
	l.Shares[0].Description = "Größe 日本"
	text := exportYAML(t, l)
	utf16 := func(order unicode.Endianness, bom unicode.BOMPolicy) string {
		encoded, err := unicode.UTF16(order, bom).NewEncoder().String(strings.ReplaceAll(text, "\n", "\r\n"))
		if err != nil {
			t.Fatal(err)
		}
		return encoded
	}
	for name, variant := range map[string]string{
		"BOM":                 "\ufeff" + text,
		"CRLF":                strings.ReplaceAll(text, "\n", "\r\n"),
		"CR":                  strings.ReplaceAll(text, "\n", "\r"),
		"UTF-16LE":            utf16(unicode.LittleEndian, unicode.UseBOM),
		"UTF-16BE":            utf16(unicode.BigEndian, unicode.UseBOM),
		"UTF-16 without BOM":  utf16(unicode.LittleEndian, unicode.IgnoreBOM),
		"concatenated":        strings.Replace(text, "---\n", "\ufeff---\n", 1),
		"empty documents":     "---\n" + text + "---\n---\n...\n",
		"no final line break": strings.TrimSpace(text),
		"other spellings":     strings.NewReplacer("10GiB", "10g", "20GiB", "20 Gi", "protected: true", "protected: Yes", "1m0s", "60s", "10.0.0.7", "10.0.0.7/32", "nfs", "NFS").Replace(text),
	} {
		t.Run(name, func(t *testing.T) { expectNoChanges(t, variant, l) })
	}
}

func TestTruncatedExportIsRejected(t *testing.T) {
	text := exportYAML(t, testListing())
	for end := range len(text) - 1 {
		if _, err := Parse(Scope{}, File{"f.yaml", []byte(text[:end])}); !errors.Is(err, cairn.ErrInvalid) {
			t.Fatalf("%v for:\n%s", err, text[:end])
		}
	}
}

func TestInvalidManifestsAreRejected(t *testing.T) {
	explosion := "shares:\n- name: a\n  metadata:\n    <<:\n    - &m0 {k: v}\n"
	for i := range 7 {
		explosion += fmt.Sprintf("    - &m%d {<<: [%s]}\n", i+1, strings.Repeat(fmt.Sprintf("*m%d, ", i), 30))
	}
	one := func(text string) []File { return []File{{"f.yaml", []byte(text)}} }
	for name, test := range map[string]struct {
		scope Scope
		files []File
		want  string
	}{
		"too large":       {files: one(strings.Repeat("#", MaxFileSize+1)), want: "f.yaml: is larger than 16MiB"},
		"alias explosion": {files: one(explosion), want: "more than 2000000 values"},
		"alias cycle":     {files: one("shares:\n- &a {<<: *a}"), want: "f.yaml:2: merge keys are nested"},
		"Latin-1":         {files: one("shares:\n- name: a\n  description: Gr\xf6\xdfe\n  size: 1G\n"), want: "f.yaml:3: is not valid YAML: invalid trailing UTF-8 octet; save"},
		"tab":             {files: one("shares:\n- name: a\n  size: 1G\n\ttype: x\n"), want: "f.yaml:4: is not valid YAML"},
		"two files":       {files: []File{{"a", []byte("shares: [{name: x}]")}, {"b", []byte("\nshares: [{name: x}]")}}, want: "b:2: share/x: is already declared at a:1"},
		"two types":       {files: one("types:\n- {name: t}\n- {name: t}\n- {name: t, format: block}"), want: "f.yaml:4: type/t: is already declared at f.yaml:2"},
		"other project":   {Scope{Default: "web", IsExclusive: true}, one("shares: []\nproject: shop"), "f.yaml:2: project shop: differs from --project web"},
		"no project":      {Scope{Default: AllProjects}, one("shares: []"), "f.yaml:1: document: project is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := Parse(test.scope, test.files...); !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func FuzzPlan(f *testing.F) {
	f.Add(exportYAML(f, testListing()))
	f.Add("shares: [&a {name: a, size: 1G}, {<<: *a, name: b}]\ngroups: [{name: g, members: [a]}]")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := planFromManifestText(text, testListing(), Options{Prune: true, Types: true}); err != nil && !strings.HasPrefix(err.Error(), "f.yaml:") {
			t.Errorf("the error names no file: %v", err)
		}
	})
}

func TestDomainRuleFollowsTheChangesThatPermitIt(t *testing.T) {
	const rules = "shares: [{name: moving, rules: [{kind: domain, who: ann, level: rw}]}]\n"
	for name, test := range map[string]struct {
		change func(*Listing)
		text   string
		first  string
	}{
		"other kind": {func(l *Listing) { l.Rules["id-moving"] = []*pb.AccessRule{{Kind: "user", Who: "bob", Level: "rw"}} }, rules, "rule user bob rw"},
		"no service": {func(l *Listing) { l.Networks[0].SecurityServices = nil }, rules + "share_networks: [{name: office, security_services: [corp]}]", "attach corp"},
	} {
		l := testListing()
		l.Shares, l.Groups = l.Shares[3:4], nil
		test.change(&l)
		plan, err := planFromManifestText(test.text, l, Options{Prune: true})
		if err != nil {
			t.Fatal(err)
		}
		if c := plan.Changes; len(c) != 2 || c[0].What != test.first || !c[1].MayBeResolvedByEarlierChange(cairn.ErrPrecondition) {
			t.Errorf("%s: got %v; want %q, and then a rule whose dry run may fail", name, c, test.first)
		}
	}
}

func TestMirroredTypeIsBuiltIn(t *testing.T) {
	const text = "types: []\nvolumes: [{name: log, size: 1G, type: mirrored}]"
	stored := &pb.ShareType{Name: cairn.MirroredType, Format: "block", Specs: map[string]string{"replication_type": "sync"}}
	for name, types := range map[string][]*pb.ShareType{"before its first volume": nil, "stored": {stored}} {
		t.Run(name, func(t *testing.T) {
			plan, err := planFromManifestText(text, Listing{Types: types}, Options{Prune: true, Types: true})
			if err != nil || len(plan.Changes) != 1 {
				t.Fatalf("plan: %v, %v; want only the creation of the volume", plan, err)
			}
			if n := plan.Changes[0].Request.(*pb.CreateShareRequest).GetReplicas(); n != 0 {
				t.Errorf("the request names %d replicas, and overrides the type's default", n)
			}
		})
	}
}

func TestTypesOfSharesOnVolumesAreBuiltIn(t *testing.T) {
	plan, err := planFromManifestText("shares: [{name: team, size: 1G, type: mirrored-share}]", Listing{}, Options{})
	if err != nil || len(plan.Changes) != 1 {
		t.Fatalf("plan: %v, %v; want only the creation of the share", plan, err)
	}
}

// TestRetypeAddsAndRemovesMirrors checks that a conversion needs no other change of the replicas.
func TestRetypeAddsAndRemovesMirrors(t *testing.T) {
	for name, c := range map[string]struct {
		live     *pb.Share
		declared string
		replicas int32
	}{
		"add":        {&pb.Share{Type: "volume", Replicas: make([]*pb.Replica, 1)}, "type: mirrored, replicas: 4", 4},
		"remove":     {&pb.Share{Type: "mirrored", Replicas: make([]*pb.Replica, 3), MinCopies: 2}, "type: volume, replicas: 1", 0},
		"standbys":   {&pb.Share{Type: "volume", Replicas: make([]*pb.Replica, 1), DesiredReplicas: 1}, "type: replicated-volume, replicas: 3", 3},
		"no standby": {&pb.Share{Type: "volume", Replicas: make([]*pb.Replica, 1), DesiredReplicas: 1}, "type: replicated-volume, replicas: 1", 1},
	} {
		t.Run(name, func(t *testing.T) {
			c.live.Name, c.live.Project, c.live.Format, c.live.Protocol, c.live.Status = "db", "web", "block", "nbd", "available"
			listing := Listing{Types: []*pb.ShareType{{Name: "volume", Format: "block"}}, Shares: []*pb.Share{c.live}}
			plan, err := planFromManifestText("project: web\nvolumes: [{name: db, "+c.declared+"}]", listing, Options{})
			if err != nil || len(plan.Changes) != 1 {
				t.Fatalf("plan: %v, %v; want only the retype", plan, err)
			}
			if n := plan.Changes[0].Request.(*pb.RetypeShareRequest).GetReplicas(); n != c.replicas {
				t.Errorf("the request names %d replicas, want %d", n, c.replicas)
			}
		})
	}
}

func TestPlanComparesDesiredReplicas(t *testing.T) {
	for name, c := range map[string]struct{ has, desired, changes int }{
		"one is missing":         {2, 3, 0},
		"a lost one is retained": {4, 3, 0},
		"one more is declared":   {2, 2, 1},
		"earlier release":        {2, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			live := &pb.Share{
				Name: "db", Project: "web", Format: "block", Protocol: "nbd", Status: "available", Type: "mirrored",
				Replicas: make([]*pb.Replica, c.has), DesiredReplicas: int32(c.desired),
			}
			plan, err := planFromManifestText("project: web\nvolumes: [{name: db, replicas: 3}]", Listing{Shares: []*pb.Share{live}}, Options{})
			if err != nil || len(plan.Changes) != c.changes {
				t.Errorf("plan: %v, %v; want %d changes", plan, err, c.changes)
			}
		})
	}
}
