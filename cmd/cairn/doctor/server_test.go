package doctor

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// TestServerChecks checks that each problem is reported in one line, and that the checks change no
// files.
func TestServerChecks(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	const free = "listen = \"127.0.0.1:0\"\ngossip = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n"
	pool := func(driver, path string) string {
		return fmt.Sprintf("%s[[pool]]\nname = \"data\"\ndriver = %q\npath = %q\n", free, driver, path)
	}
	for name, c := range map[string]struct{ config, want string }{
		"good":                                 {pool("dir", "DIR/pool"), ""},
		"pool that will be created":            {pool("dir", "DIR/new"), ""},
		"port of another program":              {strings.Replace(free, "127.0.0.1:0", taken.Addr().String(), 1), `listen "` + taken.Addr().String() + `": another program listens there; to see`},
		"one port twice":                       {strings.ReplaceAll(free, "127.0.0.1:0", "127.0.0.1:9"), `gossip "127.0.0.1:9": is also the port of listen`},
		"address of another machine":           {strings.Replace(free, "127.0.0.1:0", "192.0.2.1:0", 1), `listen "192.0.2.1:0": is not an address of this machine; to see`},
		"data directory is a file":             {"data_dir = \"DIR/file\"\n" + free, "data_dir DIR/file: is not a directory"},
		"pool without a parent directory":      {pool("dir", "DIR/no/pool"), `pool "data": directory DIR/no does not exist`},
		"pool is a file":                       {pool("dir", "DIR/file"), `pool "data": path DIR/file is not a directory`},
		"btrfs that is not mounted":            {pool("btrfs", "/proc"), `pool "data": /proc is not on btrfs`},
		"certificate":                          {free + "[https]\ncertificate = \"DIR/c\"\nkey = \"DIR/k\"\n", "https.certificate DIR/c with key DIR/k: "},
		"empty password":                       {free + "[backup.a]\nrepository = \"/r\"\npassword_file = \"DIR/file\"\n", "password_file DIR/file: is empty"},
		"no password":                          {free + "[backup.a]\nrepository = \"/r\"\npassword_file = \"DIR/none\"\n", "password_file: open DIR/none: no such file"},
		"two pools, one directory":             {pool("dir", "DIR/pool") + "[[pool]]\nname = \"b\"\ndriver = \"dir\"\npath = \"DIR/pool/\"\n", `pool "b": path DIR/pool/ is also the directory of pool "data"`},
		"advertise with a port":                {"advertise = \"127.0.0.1:7450\"\n" + free, `advertise "127.0.0.1:7450": `},
		"audit log without a parent directory": {free + "[log]\naudit = \"DIR/no/audit\"\n", "log.audit DIR/no/audit: "},
		"one port by two names":                {"listen = \"localhost:7459\"\ngossip = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:7459\"\n", `http "127.0.0.1:7459": is also the port of listen`},
		"pool without a disk":                  {pool("dir", "/proc"), `pool "data": /proc is on a file system without a size`},
		"share servers without a device":       {free + "[[share_servers.networks]]\nname = \"t\"\ndevice = \"cairn-none\"\n", "device cairn-none of network t: does not exist"},
		"no program":                           {free + "[iscsi]\nserver = \"tgt\"\n", "tgtd: is not installed; install the package tgt"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Setenv("PATH", dir) // Do not depend on the tools installed on this machine.
			if err := os.Mkdir(filepath.Join(dir, "pool"), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			text := strings.ReplaceAll(c.config, "DIR", dir)
			if !strings.HasPrefix(text, "data_dir") {
				text = fmt.Sprintf("data_dir = %q\n", filepath.Join(dir, "data")) + text
			}
			config, err := node.ParseConfig([]byte(text))
			if err != nil {
				t.Fatal(err)
			}
			before := listFilesRecursively(t, dir)
			var problems []string
			for _, finding := range Run(t.Context(), Server(config)) {
				if finding.Level != Problem {
					continue
				}
				if strings.Contains(finding.Text, "\n") {
					t.Errorf("more than one line: %q", finding.Text)
				}
				if !strings.HasPrefix(finding.Text, "btrfs-progs:") && !strings.HasPrefix(finding.Text, "restic:") {
					problems = append(problems, strings.ReplaceAll(finding.Text, dir, "DIR"))
				}
			}
			if c.want == "" && len(problems) > 0 || c.want != "" && (len(problems) == 0 || !strings.HasPrefix(problems[0], c.want)) {
				t.Errorf("%q, want %q", problems, c.want)
			}
			if after := listFilesRecursively(t, dir); !slices.Equal(before, after) {
				t.Errorf("the checks changed the files from %q to %q", before, after)
			}
		})
	}
}

// TestProtocolPortsAreChecked checks that the ports of Samba, Ganesha and tgtd are checked like
// Cairn's own.
func TestProtocolPortsAreChecked(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	number := taken.Addr().(*net.TCPAddr).Port
	for key, section := range map[string]string{
		"smb.port":     "[smb]\nport = %d\n",
		"nfs.port":     "[nfs]\nserver = \"ganesha\"\nport = %d\n",
		"iscsi.listen": "[iscsi]\nserver = \"tgt\"\nlisten = [\"127.0.0.1:%d\"]\n",
	} {
		config, err := node.ParseConfig(fmt.Appendf(nil, "data_dir = \"/nonexistent\"\n"+section, number))
		if err != nil {
			t.Fatal(err)
		}
		findings := Run(t.Context(), portChecks(config))
		if last := findings[len(findings)-1]; last.Level != Problem || !strings.HasPrefix(last.Text, key) || !strings.Contains(last.Text, "another program") {
			t.Errorf("%s: %+v", key, last)
		}
	}
}

func listFilesRecursively(t *testing.T, dir string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		all = append(all, path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestMissingNFTablesIsOnlyAdvice(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	if got := checkToolVersion(t.Context(), version.NFTables()); got.Level != Advice || !strings.Contains(got.Text, "failover=auto") {
		t.Errorf("nftables: %+v", got)
	}
	if got := checkToolVersion(t.Context(), version.Restic()); got.Level != Problem {
		t.Errorf("restic: %+v", got)
	}
}
