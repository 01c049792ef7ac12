package cairn_test

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/cairn-storage/cairn"

// layers maps a directory to the packages of this module that its packages may import, in addition
// to packages in the same layer. The longest matching directory applies. Test files are exempt,
// because they wire packages together as cmd does.
var layers = map[string][]string{
	"":                            {},
	"fsm":                         {"", "internal/policy/fitness"},
	"cluster":                     {"", "fsm", "cluster/internal/downtime", "drivers/record", "internal/seal", "internal/socket", "internal/tlsbatch", "program", "rpc/pb"},
	"cluster/internal/downtime":   {"drivers/record"},
	"cluster/placement":           {"", "fsm", "internal/policy"},
	"cluster/pools":               {"", "fsm", "cluster", "drivers"},
	"failover":                    {"", "fsm", "actors/handover", "actors/replica", "internal/policy"},
	"actors":                      {""},
	"actors/group":                {"", "fsm", "actors", "schedule"},
	"actors/handover":             {"", "fsm", "internal/policy"},
	"actors/leader":               {"", "fsm", "actors/handover", "actors/share", "cluster/placement", "failover", "internal/policy"},
	"actors/replica":              {"", "fsm", "drivers", "actors", "schedule", "internal/block", "internal/policy"},
	"actors/share":                {"", "fsm", "actors", "schedule", "internal/policy"},
	"actors/saver":                {"", "fsm", "actors", "actors/share", "schedule"},
	"actors/wake":                 {"", "fsm", "actors"},
	"actors/sim":                  {"", "actors"},
	"audit":                       {},
	"backup":                      {"", "fsm", "actors", "actors/saver", "backup/internal", "drivers", "internal/block", "internal/fusemount", "internal/namelist", "rpc/errs", "rpc/pb"},
	"barrier":                     {"", "actors/group", "drivers", "rpc"},
	"console":                     {"", "audit", "rpc/pb"},
	"gateway":                     {"", "fsm"},
	"history":                     {},
	"internal/fileserver/sandbox": {"", "drivers", "internal/fileserver/directory", "internal/rawnet"},
	"internal/fileserver/directory/directorytest": {"", "drivers/tool", "internal/fileserver/directory"},
	"internal/fileserver/directory":               {"", "drivers"},
	"program":                                     {},
	"schedule":                                    {""},
	"webhook":                                     {"", "internal/systemroots"},
	"internal/systemroots":                        {},
	"tracing":                                     {"", "fsm", "actors"},
	"drivers":                                     {""},
	"drivers/sim":                                 {"", "drivers/tool", "drivers/tree"},
	"drivers/lvmsim":                              {"", "drivers/tool", "drivers/tree"},
	"drivers/tool":                                {""},
	"drivers/tool/transcript":                     {"", "drivers/tool"},
	"drivers/calls":                               {"", "drivers"},
	"drivers/lvm":                                 {"", "drivers", "internal/block/blockfile", "internal/xfs"},
	"drivers/zfs":                                 {"", "drivers"},
	"drivers/tree":                                {""},
	"drivers/archive":                             {"", "drivers/tree"},
	"drivers/image":                               {""},
	"drivers/internal/watch":                      {"drivers/tree"},
	"drivers/internal/daemon":                     {""},
	"drivers/internal/cow":                        {"", "drivers", "internal/block"},
	"drivers/pooldir":                             {"", "drivers"},
	"drivers/btrfs":                               {"", "drivers", "internal/block/blockfile"},
	"drivers/dir":                                 {"", "drivers", "internal/block"},
	"drivers/disk":                                {"", "drivers/nbd/client", "drivers/tool", "internal/fusemount"},
	"internal/fusemount":                          {},
	"drivers/fence":                               {"", "drivers", "drivers/tool", "internal/rawnet"},
	"drivers/webdav":                              {"", "drivers", "internal/iostat"},
	"drivers/drivertest":                          {"", "drivers", "internal/testkit/testshard"},
	"internal/testkit/replay":                     {},
	"internal/testkit/costs":                      {},
	"internal/testkit/testshard":                  {},
	"internal/testkit/stepfault":                  {"", "drivers/record"},
	"drivers/nfs":                                 {"", "drivers", "drivers/tool"},
	"drivers/nfs/nfstest":                         {"", "drivers/tool", "deploy/lab"},
	"drivers/iscsi":                               {"", "drivers", "internal/block/volume", "internal/rawnet"},
	"drivers/iscsi/iscsitest":                     {"", "drivers", "drivers/tool"},
	"drivers/lio":                                 {"", "drivers", "drivers/iscsi"},
	"drivers/tgt":                                 {"", "drivers", "drivers/iscsi", "drivers/tool"},
	"drivers/samba":                               {"", "drivers", "drivers/fence", "drivers/tool", "drivers/record", "internal/seal"},
	"drivers/samba/smbtest":                       {"", "drivers/samba"},
	"drivers/ganesha":                             {"", "drivers", "drivers/calls", "drivers/tool", "drivers/record", "drivers/nfs/compound", "internal/rawnet"},
	"replication":                                 {"", "fsm", "actors", "internal/block/mirror", "internal/block/space", "rpc"},
	"usage":                                       {"", "drivers"},
	"rpc/attach":                                  {"", "rpc/client", "rpc/pb", "drivers/disk", "drivers/nbd/client", "drivers/record", "drivers/tool", "internal/connector", "internal/nvme/kernelhost"},
	"internal/connector":                          {"", "rpc/pb", "drivers/disk", "drivers/iscsi", "drivers/nbd/client", "internal/nvme"},
	"rpc/csi":                                     {"", "rpc/attach", "rpc/client", "rpc/errs", "rpc/pb", "drivers/disk", "drivers/tool", "internal/kubeapi", "internal/nvme/kernelhost", "internal/xfs"},
	"internal/xfs":                                {"drivers/tool"},
	"internal/testkit/csitest":                    {"drivers/tool", "rpc/attach"},
	"internal/testkit/kubetest":                   {"internal/kubeapi"},
	"internal/testkit/nfsclient":                  {"drivers/nfs/compound"},
	"internal/kubeapi":                            {""},
	"rpc/pb":                                      {},
	"rpc/peer":                                    {"", "fsm", "actors", "cluster/pools", "drivers", "history", "internal/fileserver/filecopy", "internal/iostat", "replication", "rpc", "usage"},
	"rpc/jsonapi":                                 {"", "rpc"},
	"rpc/openstack":                               {"", "rpc"},
	"rpc/internal/nodelist":                       {},
	"rpc/internal/transfers":                      {"", "rpc/pb"},
	"rpc/errs":                                    {""},
	"rpc/client":                                  {"", "internal/invisible", "rpc"},
	"internal/namelist":                           {},
	"internal/redact":                             {},
	"internal/invisible":                          {""},
	"rpc/server":                                  {"", "actors/handover", "audit", "fsm", "cluster/placement", "internal/iostat", "internal/namelist", "internal/redact", "internal/seal", "rpc", "schedule", "internal/policy"},
	"internal/block":                              {"", "drivers", "internal/block"},
	"internal/block/mirror":                       {"", "drivers", "internal/block"},
	"internal/block/blockfile":                    {"", "drivers", "internal/block"},
	"internal/testkit/smbtorture":                 {"drivers/tool"},
	"internal/testkit/smtptest":                   {"", "drivers/tool"},
	"internal/testkit/loggedimage":                {"", "drivers", "internal/block"},
	"internal/testkit/disktest":                   {"drivers/tool"},
	"internal/block/localdisk":                    {"", "drivers", "internal/block"},
	"internal/testkit/blockwriter":                {"", "drivers/disk", "drivers/nbd/client", "rpc/client", "rpc/pb"},
	"internal/block/space":                        {"", "drivers", "internal/block"},
	"internal/block/volume":                       {"", "drivers", "internal/block"},
	"drivers/nbd":                                 {"", "drivers", "internal/block", "internal/socket", "internal/tlsbatch"},
	"internal/block/export":                       {"", "drivers", "internal/block", "internal/iostat"},
	"internal/nvme":                               {"", "drivers", "internal/block/export", "internal/nvme", "internal/socket"},
	"internal/iostat":                             {"", "drivers/mounts", "history"},
	"internal/rawnet":                             {},
	"internal/socket":                             {},
	"internal/tlsbatch":                           {},
	"actors/shareserver":                          {"", "fsm", "actors", "drivers", "internal/fileserver/directory", "internal/fileserver/sandbox", "internal/seal"},
	"internal/testkit/busyclient":                 {"", "chaos/local", "drivers/tool", "internal/testkit/nfsclient", "rpc/pb"},
	"internal/testkit/sitefault":                  {},
	"internal/testkit/networktest":                {"", "fsm"},
	"internal/fileserver/nodedomain":              {"", "drivers", "internal/fileserver/directory", "internal/fileserver/sandbox", "internal/seal"},
	"internal/fileserver/volumefs":                {"", "drivers", "internal/block", "internal/xfs"},
	"internal/fileserver/filecopy":                {"", "drivers/samba", "drivers/tree", "rpc/pb"},
	"internal/fileserver/dedicated":               {"", "drivers"},
	"internal/assembly":                           {"", "actors", "barrier", "cluster", "drivers", "failover", "fsm", "internal/block/mirror", "internal/loops", "internal/portcheck", "replication", "rpc", "schedule", "tracing"},
	"internal/loops":                              {"", "actors", "fsm"},
	"internal/portcheck":                          {"", "fsm", "rpc/pb"},
	"internal/claims":                             {"", "fsm"},
	"internal/policy/fitness":                     {""},
	"internal/policy":                             {"", "fsm", "internal/policy/fitness"},
	"internal/seal":                               {""},
	"deploy/lab/labdisk":                          {},
	"deploy/lab/oldcloud":                         {"rpc"},
	"deploy/packages/manual":                      {"cmd/cairn/cli"},
	"deploy/lab/netlab":                           {"", "drivers/tool"},
	"chaos/bugs":                                  {},
	"chaos/dav":                                   {},
	"chaos/disk":                                  {"internal/fusemount"},
	"chaos/failpoint":                             {},
	"chaos/internal/lasting":                      {"", "chaos/validate", "rpc"},
	"chaos/local":                                 {"", "drivers/tool", "rpc"},
	"chaos/fault":                                 {"", "chaos/disk", "chaos/local", "chaos/model", "chaos/network", "drivers/tool", "rpc"},
	"chaos/model":                                 {},
	"chaos/network":                               {"drivers/tool"},
	"chaos/nfs":                                   {"drivers/nfs/compound", "drivers/tool"},
	"chaos/report":                                {"chaos/model", "chaos/validate"},
	"chaos/scenarios":                             {"", "chaos", "drivers/dir", "drivers/image", "drivers/tool", "internal/fileserver/volumefs", "internal/testkit/busyclient", "internal/testkit/loggedimage", "rpc"},
	"chaos/traffic":                               {"", "chaos/dav", "chaos/local", "chaos/model", "chaos/nfs", "drivers/nbd/client", "drivers/webdav", "internal/nvme/initiator", "internal/nvme/wire", "internal/testkit/nfsclient", "rpc"},
	"chaos/validate":                              {"chaos/model"},
	"chaos/virtual":                               {},
	"cmd":                                         {"", "fsm", "audit", "backup", "barrier", "cluster", "console", "actors", "drivers", "replication", "failover", "gateway", "history", "internal", "program", "rpc", "schedule", "tracing", "usage", "webhook", "chaos", "cmd"},
	"bench":                                       {"", "fsm", "cluster", "actors", "drivers", "replication", "failover", "rpc", "chaos", "cmd"},
	"systemtest":                                  {"", "fsm", "cluster", "actors", "drivers", "replication", "failover", "rpc", "chaos", "cmd"},
}

// TestImportsFollowLayers checks all imports against the layers table. The forbidden imports are
// the important part: drivers and fsm do not import each other, and actors imports neither cluster
// nor rpc.
func TestImportsFollowLayers(t *testing.T) {
	for file, imports := range importsByFile(t) {
		from := layerOf(filepath.ToSlash(filepath.Dir(file)))
		for _, path := range imports {
			if path == "os/exec" && from != "drivers/tool" {
				t.Errorf("%s imports os/exec: only drivers/tool runs programs", file)
			}
			inner, ok := trimModulePath(path)
			if !ok {
				if from == "" && strings.Contains(strings.Split(path, "/")[0], ".") {
					t.Errorf("%s imports %s: the root package may import only the standard library", file, path)
				}
				continue
			}
			if to := layerOf(inner); to != from && !isImportAllowed(layers[from], inner) {
				t.Errorf("%s imports %q: layer %q may not import that package", file, inner, from)
			}
		}
	}
}

// TestLayerTableMatchesTree fails if a Go directory is missing from the layers table, or if the
// table lists a directory that does not exist.
func TestLayerTableMatchesTree(t *testing.T) {
	used := map[string]bool{}
	for file := range importsByFile(t) {
		dir := filepath.ToSlash(filepath.Dir(file))
		if dir != "." && layerOf(dir) == "" {
			t.Errorf("%s: its folder is in no layer; add it to the table", file)
		}
		used[layerOf(dir)] = true
	}
	for layer := range layers {
		if !used[layer] {
			t.Errorf("layer %q has no Go file", layer)
		}
	}
}

func importsByFile(t *testing.T) map[string][]string {
	t.Helper()
	found := map[string][]string{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if name := entry.Name(); path != "." && (strings.HasPrefix(name, ".") || name == "testdata" || name == "tools") {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		found[path] = nil
		for _, spec := range parsed.Imports {
			imported, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			found[path] = append(found[path], imported)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// trimModulePath returns the directory of an import path, and reports whether the path is in this
// module. The root package is "".
func trimModulePath(path string) (string, bool) {
	if path == module {
		return "", true
	}
	return strings.CutPrefix(path, module+"/")
}

// layerOf returns the longest directory in the layers table that contains dir.
func layerOf(dir string) string {
	best := ""
	for layer := range layers {
		if (dir == layer || strings.HasPrefix(dir, layer+"/")) && len(layer) > len(best) {
			best = layer
		}
	}
	return best
}

func isImportAllowed(layers []string, dir string) bool {
	for _, layer := range layers {
		if dir == layer || layer != "" && strings.HasPrefix(dir, layer+"/") {
			return true
		}
	}
	return false
}

// TestModuleSupportsGoInstall checks that go.mod has no replace or exclude directive, which `go
// install github.com/cairn-storage/cairn/cmd/cairn@latest` would reject.
func TestModuleSupportsGoInstall(t *testing.T) {
	text, err := os.ReadFile("go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "replace") || strings.HasPrefix(line, "exclude") {
			t.Errorf("go.mod: %s", line)
		}
	}
}

// TestFewBranchesOnTaskKinds keeps the behaviour of a kind in its definition.
func TestFewBranchesOnTaskKinds(t *testing.T) {
	const limit = 29
	source, err := os.ReadFile("task.go")
	if err != nil {
		t.Fatal(err)
	}
	var kinds, branches []string
	for _, match := range regexp.MustCompile(`(Task\w+) +TaskKind =`).FindAllSubmatch(source, -1) {
		kinds = append(kinds, string(match[1]))
	}
	branch := regexp.MustCompile(`(== |!= |case .*)(string\()?(cairn\.)?\b(` + strings.Join(kinds, "|") + `)\b`)
	err = filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if path == "bin" { // It may have the sources of earlier releases.
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "fsm/task_") {
			return err
		}
		text, err := os.ReadFile(path)
		for line := range strings.Lines(string(text)) {
			if strings.Contains(line, "Task") && branch.MatchString(line) {
				branches = append(branches, path+": "+strings.TrimSpace(line))
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(branches) > limit {
		t.Errorf("%d lines outside the definitions branch on a kind, want at most %d:\n%s", len(branches), limit, strings.Join(branches, "\n"))
	}
}
