package systemtest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// openStackDepth is the environment variable that enables the tests with OpenStack's clients. Its
// value is "sample", "all", or a regular expression that selects tempest's tests.
const openStackDepth = "CAIRN_OPENSTACK"

// withOpenStackClients runs body in private mount and network namespaces that have only a loopback
// interface, so that no client can reach another machine.
func withOpenStackClients(t *testing.T, timeout time.Duration, body func(t *testing.T)) {
	t.Helper()
	if os.Getenv(openStackDepth) == "" {
		t.Skip("runs OpenStack's clients: use make openstack")
	}
	for _, program := range []string{"openstack", "tempest", "ganesha.nfsd", "tgtd", "mkfs.btrfs", "restic", "nfs-cp", "qemu-io", "jq"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Fatalf("needs root and %s; .ci/run lists the packages", program)
		}
	}
	withNamespacesFor(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, timeout, func(t *testing.T) {
		for _, name := range []string{"http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"} {
			t.Setenv(name, "")
		}
		t.Setenv("HOME", t.TempDir())
		t.Setenv("PYTHONWARNINGS", "ignore")
		t.Setenv("PYTHONHASHSEED", "0") // Some of tempest's test names come from a set.
		if err := execCommand("ip", "link", "set", "lo", "up"); err != nil {
			t.Fatal(err)
		}
		body(t)
	})
}

// TestOpenStackPage runs the commands of docs/openstack.md as a new user would.
func TestOpenStackPage(t *testing.T) {
	withOpenStackClients(t, 5*time.Minute, func(t *testing.T) {
		page, err := os.ReadFile("../docs/openstack.md")
		if err != nil {
			t.Fatal(err)
		}
		commands := strings.Join(extractQuickStartBlocks(t, string(page)), "\n")
		out := runShell(t, t.TempDir(), commands+"\nkill %1")
		for _, want := range []string{"\nhello, share\n", "\nread 4096/4096 bytes"} {
			if !strings.Contains(out, want) {
				t.Errorf("the output lacks %q", want)
			}
		}
	})
}

// TestOpenStackTempest runs the API tests that Manila and Cinder use on themselves.
func TestOpenStackTempest(t *testing.T) {
	withOpenStackClients(t, time.Hour, func(t *testing.T) {
		dir, password := startTempestCloud(t, "btrfs", "", "", "")
		startGlance(t, dir, password)
		runTempestSuites(t, dir)
	})
}

// TestTempestWithMirroredTypes runs the same tests on dir pools, with synchronous default types.
func TestTempestWithMirroredTypes(t *testing.T) {
	withOpenStackClients(t, time.Hour, func(t *testing.T) {
		if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
			t.Fatal(err)
		}
		// Over iSCSI, synchronous volumes would need the kernel module nbd.
		const nbd = "[nbd]\nlisten = \"127.0.0.1:74%[1]d6\""
		// A migration or another replica needs a node without a mirror.
		dir, password := startTempestCloud(t, "dir", nbd, nbd, nbd, nbd)
		startGlance(t, dir, password)
		t.Setenv("CAIRN_CONFIG", dir+"/admin.toml")
		patch, err := filepath.Abs("testdata/tempest/mirrored_backend.py")
		if err != nil {
			t.Fatal(err)
		}
		// Manila's tests create their own types, and have no option for more extra specs.
		runShell(t, dir, `cairn type set default --spec replication_type=sync --spec failover=auto
cairn type set volume --spec replication_type=sync --spec failover=auto
mkdir plugin
cp -a /usr/lib/python3/dist-packages/manila_tempest_tests plugin
sed -i 's/extra_specs_dict = {/&"cairn:synchronous": "True", "failover": "auto", /' plugin/*/tests/api/base.py
grep -q cairn:synchronous plugin/*/tests/api/base.py
cat "$PATCH" >>plugin/manila_tempest_tests/utils.py
sed -i -E 's/^(run_manage_unmanage.*|manage_volume|manage_snapshot) = true/\1 = false/; s/= readable/= dr/; /^\[share\]/a run_shrink_tests = false' tempest.conf`,
			"PATCH="+patch)
		t.Setenv("PYTHONPATH", dir+"/plugin")
		runTempestSuites(t, dir, "excluded-mirrored.txt")
	})
}

// TestTempestWithWritableReplicas runs Manila's tests of replication with replication_type=writable.
func TestTempestWithWritableReplicas(t *testing.T) {
	withOpenStackClients(t, time.Hour, func(t *testing.T) {
		if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
			t.Fatal(err)
		}
		runShell(t, t.TempDir(), "ip link add lan up type bridge; ip address add 10.77.0.1/24 dev lan")
		dir, _ := startTempestCloud(t, "dir", "", "", "")
		// Manila's driver interface requires the state active of a writable replica (create_replica in
		// share/driver.py), and test_promote_share_replica_for_writable_share_type waits for that. The
		// tests of snapshots, revert and resync wait for in_sync with any type, so no conforming back
		// end passes them unchanged. They use the constant only to wait for a complete replica.
		runShell(t, dir, `cairn address-range add lan 10.77.0.10-10.77.0.250/24
mkdir plugin
cp -a /usr/lib/python3/dist-packages/manila_tempest_tests plugin
sed -i 's/^REPLICATION_STATE_IN_SYNC = .*/REPLICATION_STATE_IN_SYNC = "active"/' plugin/*/common/constants.py
sed -i -E 's/^(run_manage_unmanage.*) = true/\1 = false/; s/= readable/= writable/; /^\[share\]/a run_shrink_tests = false' tempest.conf`,
			"CAIRN_CONFIG="+dir+"/admin.toml")
		t.Setenv("PYTHONPATH", dir+"/plugin")
		runTempest(t, dir, manilaTests+`.*(test_replication|_replica)`, "")
	})
}

func runTempestSuites(t *testing.T, dir string, exclusions ...string) {
	for _, suite := range []struct{ name, all, sample string }{
		{"manila", manilaTests, `\.(test_shares|test_metadata|test_microversions|test_revert_to_snapshot|test_share_types|test_share_groups|test_user_messages|test_access_rules_metadata|test_quotas_negative)\.`},
		{"cinder", `^(tempest\.api\.volume|cinder_tempest_plugin\.api)\.`, `\.(test_volumes_get|test_volumes_list|test_volumes_negative|test_volumes_snapshots|test_volume_transfers|test_volume_types|test_groups|test_qos|test_volumes_actions)\.`},
	} {
		t.Run(suite.name, func(t *testing.T) { runTempest(t, dir, suite.all, suite.sample, exclusions...) })
	}
}

// TestOpenStackShareServers runs Manila's API tests with a share network for every share.
func TestOpenStackShareServers(t *testing.T) {
	withOpenStackClients(t, time.Hour, func(t *testing.T) {
		// The tests put a share into one zone, and up to two more replicas into the other.
		dir, _ := startTempestCloud(t, "btrfs", tenantNode("east"), tenantNode("east"), tenantNode("west"), tenantNode("west"))
		runShell(t, dir, `. ./openrc
cairn segment-range create tenants tenants:vxlan:1-1000 --cidr 10.0.0.0/24 --allocation 10.0.0.10-10.0.0.99
manila type-key default set driver_handles_share_servers=True
sed -i 's/^multitenancy_enabled = false/multitenancy_enabled = true/' tempest.conf`, "CAIRN_CONFIG="+dir+"/admin.toml")
		runTempest(t, dir, manilaTests, `\.(test_manage_share_server_2_False|ShareServerMigrationBasicNFS\.test_share_server_migration_cancel)\[`, "excluded-share-servers.txt")
	})
}

const manilaTests = `^manila_tempest_tests\.tests\.api\.`

// tenantNode returns the settings of a node that runs share servers, with the verbs of tempestNode.
// The nodes have one network namespace, in which a VXLAN tag can exist only once for each port.
func tenantNode(zone string) string {
	return `zone = "` + zone + `"
[share_servers]
allow_shared_file_systems = true
[[share_servers.networks]]
name = "tenants"
device = "lo"
vxlan_peers = ["127.0.0.1"]
vxlan_port = 74%[1]d5
`
}

const tempestNode = `name = "n%[1]d"
data_dir = "%[2]s/n%[1]d/data"
listen = "127.0.0.1:74%[1]d0"
gossip = "127.0.0.1:74%[1]d1"
http = "127.0.0.1:74%[1]d2"
@MORE@
[openstack.glance]
url = "http://127.0.0.1:9292"
dir = "%[2]s"
[nfs]
server = "ganesha"
port = 74%[1]d3
grace = "3s"
subvolumes = true
[iscsi]
server = "tgt"
listen = ["127.0.0.1:74%[1]d4"]
[[pool]]
name = "data%[1]d"
driver = "%[3]s"
path = "%[2]s/n%[1]d/pool"
[backup.members]
repository = "%[2]s/backups"
password_file = "%[2]s/password"
members = true
`

// startTempestCloud starts nodes with pools of the driver, Ganesha and tgt, one for each text with
// more settings. It returns a directory that has tempest.conf, and the administrator's password.
func startTempestCloud(t *testing.T, driver string, nodes ...string) (dir, password string) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("", "tempest") // The path of tgtd's socket must be short.
	must(err)
	t.Cleanup(func() { must(os.RemoveAll(dir)) })
	must(execCommand("cp", "-r", "../backup/testdata/repository", dir+"/backups"))
	must(os.WriteFile(dir+"/password", []byte("secret"), 0o600))
	var pools []string
	for i, more := range nodes {
		node := filepath.Join(dir, fmt.Sprint("n", i+1))
		pools = append(pools, node+"/pool")
		must(os.MkdirAll(node+"/pool", 0o700))
		if driver == "btrfs" {
			mountBtrfsOfSize(t, node+"/pool", 300<<30)
		}
		must(os.WriteFile(node+"/cairn.toml", fmt.Appendf(nil, strings.Replace(tempestNode, "@MORE@", more, 1), i+1, dir, driver), 0o600))
	}
	if driver == "btrfs" {
		exposeSubvolumesToGanesha(t, pools)
	} else {
		// The mirrors keep a small machine busy, and tempest repeats no request that an election fails.
		must(execCommand(binary, "cluster", "init", "--config", dir+"/n1/cairn.toml", "--name", "dev", "--patience", "5"))
	}

	dev := exec.CommandContext(t.Context(), binary, "dev", "--openstack", "--nodes", strconv.Itoa(len(nodes)), "--data-dir", dir)
	dev.Stderr, dev.WaitDelay, dev.SysProcAttr = t.Output(), time.Minute, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	dev.Cancel = func() error { return dev.Process.Signal(syscall.SIGTERM) }
	stdout, err := dev.StdoutPipe()
	must(err)
	must(dev.Start())
	t.Cleanup(func() { _ = dev.Wait() }) // The error only reports the cancellation.
	// The command prints its first line when the cluster is ready.
	_, err = bufio.NewReader(stdout).ReadString('\n')
	must(err)

	clouds, err := os.ReadFile(dir + "/clouds.yaml")
	must(err)
	config, err := os.ReadFile("testdata/tempest/tempest.conf")
	must(err)
	password = string(regexp.MustCompile(`password: (\S+)`).FindSubmatch(clouds)[1])
	must(os.WriteFile(dir+"/tempest.conf", []byte(strings.NewReplacer("@DIR@", dir, "@PASSWORD@", password).Replace(string(config))), 0o600))
	return dir, password
}

// startGlance starts Debian's Glance, which validates tokens with Cairn's Identity API. It stores
// the image that tempest.conf names.
func startGlance(t *testing.T, dir, password string) {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9292})
	if err != nil {
		t.Fatal(err)
	}
	socket, err := listener.File()
	if err = errors.Join(err, listener.Close()); err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	glance := exec.CommandContext(t.Context(), "/usr/bin/python3", "../rpc/openstack/testdata/serve_glance.py", dir, "https://127.0.0.1:7412/identity/v3", "default", password, dir+"/ca.pem")
	glance.ExtraFiles, glance.Stderr, glance.WaitDelay, glance.SysProcAttr = []*os.File{socket}, t.Output(), time.Minute, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := glance.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = glance.Wait() }) // The error only reports the cancellation.
	runShell(t, dir, `. ./openrc
qemu-img create -q -f qcow2 image 16M
qemu-io -c 'write -P 7 1M 1M' image
openstack image create --public --id 11111111-1111-4111-8111-111111111111 --disk-format qcow2 --file image disk`)
}

// runTempest runs the tests of a suite that openStackDepth selects, except those in excluded.txt
// and in other such files. suite and sample are regular expressions.
func runTempest(t *testing.T, dir, suite, sample string, exclusions ...string) {
	t.Helper()
	filter := os.Getenv(openStackDepth)
	switch filter {
	case "all":
		filter = ""
	case "sample":
		filter = sample
	}
	filter = "(?=" + suite + ").*(?:" + filter + ")"
	var patterns []byte
	for _, name := range append(exclusions, "excluded.txt") {
		text, err := os.ReadFile("testdata/tempest/" + name)
		if err != nil {
			t.Fatal(err)
		}
		patterns = append(patterns, text...)
	}
	excluded := filepath.Join(t.TempDir(), "excluded.txt")
	if err := os.WriteFile(excluded, patterns, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	defer cancel()
	// Tempest lists tests only in a directory with a repository of results.
	work := t.TempDir()
	if out, err := exec.CommandContext(ctx, "stestr", "--repo-url", work, "init").CombinedOutput(); err != nil {
		t.Fatalf("stestr init: %v\n%s", err, out)
	}
	run := func(args ...string) ([]byte, error) {
		tempest := exec.CommandContext(ctx, "tempest", append([]string{"run", "--config-file", dir + "/tempest.conf", "--regex", filter, "--exclude-list", excluded}, args...)...)
		tempest.Dir, tempest.Env, tempest.WaitDelay = work, append(os.Environ(), "PYTHON=/usr/bin/python3"), 10*time.Second
		return tempest.CombinedOutput()
	}
	if testshard.Get(t).Count > 1 {
		out, err := run("--list-tests")
		// The tests of a class share their setup, so they stay in one shard.
		classes := regexp.MustCompile(`(?m)^(?:[a-z]\w*\.)+[A-Z]\w*\.`).FindAllString(string(out), -1)
		slices.Sort(classes)
		if classes = testshard.Select(t, slices.Compact(classes)); err != nil || len(classes) == 0 {
			t.Fatalf("tempest lists no tests for this shard: %v\n%s", err, out)
		}
		filter = "(?=" + strings.ReplaceAll(strings.Join(classes, "|"), ".", `\.`) + ")" + filter
	}
	// The tests mostly wait, so several run on each processor.
	out, err := run("--concurrency", "4")
	total := func(name string) int {
		match := regexp.MustCompile(`(?m)^ - ` + name + `: (\d+)`).FindSubmatch(out)
		if match == nil {
			t.Fatalf("tempest printed no totals: %v\n%s", err, out)
		}
		n, _ := strconv.Atoi(string(match[1])) // The expression matches only digits.
		return n
	}
	passed, failed := total("Passed"), total("Failed")
	t.Logf("%d passed, %d failed, %d skipped", passed, failed, total("Skipped"))
	if err != nil || failed > 0 || passed == 0 {
		t.Errorf("tempest: %v\n%s", err, out)
	}
}
