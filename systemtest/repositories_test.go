package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// remoteStorage is a server for repositories.
type remoteStorage struct {
	arguments string            // of "repository add"
	mistakes  map[string]string // maps wrong arguments to a pattern of their error
	rclone    string            // the repository in rclone's syntax
}

func TestRepositoryOnS3(t *testing.T) { testRemoteRepository(t, "weed", (*networkCluster).startS3) }

func TestRepositoryOnSFTP(t *testing.T) { testRemoteRepository(t, "sshd", (*networkCluster).startSFTP) }

// testRemoteRepository adds a repository, lets it lose a file, and expects the schedule to replace the
// damaged backup.
func testRemoteRepository(t *testing.T, server string, start func(*networkCluster) remoteStorage) {
	t.Parallel()
	withStorageServer(t, server, func(t *testing.T, n *networkCluster) {
		storage := start(n)
		n.mustSucceed(n.Start(t.Context(), 1))
		for arguments, pattern := range storage.mistakes {
			n.expectOutput("repository add far "+arguments, exitPrecondition, pattern)
		}
		n.expectOutput("repository add far "+storage.arguments, 0, `n1:applied`)
		content := make([]byte, 2<<20)
		_, _ = rand.Read(content) // rand.Read never fails.
		n.putFile(n.createShare("docs", "1GiB"), "large", content)
		n.expectOutput("backup schedule docs 1w --keep 2 --to far", 0, ``)
		n.awaitOutput("events", `was backed up`)
		first := strings.TrimSpace(n.runCLI("backup", "list", "far", "-o", "name").stdout)

		_, err := runProgram(t.Context(), "env", "-u", "AWS_CA_BUNDLE", "rclone", "--config=", "delete", "--min-size", "100K", storage.rclone+"/data")
		n.mustSucceed(err)
		n.expectOutput("repository verify far", 1, `lost data of `+first)
		n.expectOutput("status", 2, `repository/far: at risk[^\n]*`+first)
		n.awaitOutput("events --project *", `was backed up.*is damaged.*was backed up`)
		n.expectOutput("repository verify far --read-data", 0, `verified`)
		n.expectOutput("backup delete far "+first, 0, `deleted`)
		n.expectOutput("backup list far -o json", 0, `"read_?[aA]t": ?"2`)

		var restored cairnv1.Share
		n.mustRun(&restored, "backup", "restore", "far", "docs", "--as", "again")
		if !bytes.Equal(n.getFile(n.grantAccessAndConnect(&restored), "large"), content) {
			t.Error("the restored file differs")
		}
	})
}

// withStorageServer runs body in a network for one node, if the server's program is installed.
func withStorageServer(t *testing.T, server string, body func(*testing.T, *networkCluster)) {
	for _, program := range []string{server, "restic", "rclone", "jq", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s, which .ci/run installs", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 1) }, body)
}

// startStorageServer runs a program until the test ends, and waits for its port.
func (n *networkCluster) startStorageServer(port, program string, args ...string) {
	path, err := exec.LookPath(program)
	n.mustSucceed(err)
	process, err := tool.Start(tool.Spec{Name: path, Args: args, OwnGroup: true})
	n.mustSucceed(err)
	n.t.Cleanup(func() { n.mustSucceed(process.Kill()) })
	n.waitUntil(2*time.Minute, program+" listens", func(ctx context.Context) (bool, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(wires.Gate, port))
		if err != nil {
			return false, err
		}
		return true, conn.Close()
	})
}

// The S3 server, and the secret of its access key "ID".
const s3Endpoint, s3Secret = "http://" + wires.Gate + ":8333", "a-long-secret-key"

func (n *networkCluster) startS3() remoteStorage {
	dir := n.t.TempDir()
	config, key := filepath.Join(dir, "s3.json"), filepath.Join(dir, "key")
	n.mustSucceed(os.WriteFile(key, []byte(s3Secret+"\n"), 0o600))
	n.mustSucceed(os.WriteFile(config, []byte(`{"identities": [{"name": "cairn", "actions": ["Admin"], "credentials": [{"accessKey": "ID", "secretKey": "`+s3Secret+`"}]}]}`), 0o600))
	n.startStorageServer("8333", "weed", "-logdir="+dir, "server", "-dir="+dir, "-ip="+wires.Gate, "-s3", "-s3.config="+config,
		"-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32")
	n.bypassProxyForRestic()
	flags := " --secret-key-file " + key + " --access-key-id "
	return remoteStorage{
		arguments: "s3:" + s3Endpoint + "/bucket" + flags + "ID",
		mistakes:  map[string]string{"s3:" + s3Endpoint + "/bucket" + flags + "WRONG": `(?i)access key|denied`},
		rclone:    fmt.Sprintf(":s3,provider=Other,endpoint=%q,access_key_id=ID,secret_access_key=%s:bucket", s3Endpoint, s3Secret),
	}
}

func (n *networkCluster) startSFTP() remoteStorage {
	dir := n.t.TempDir()
	key, repository := filepath.Join(dir, "key"), filepath.Join(dir, "repository")
	_, err := runProgram(n.t.Context(), "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
	n.mustSucceed(err)
	n.mustSucceed(syscall.Mount("tmpfs", "/etc/ssh", "tmpfs", 0, ""))
	n.mustSucceed(os.MkdirAll("/run/sshd", 0o755))
	n.mustSucceed(os.WriteFile("/etc/ssh/ssh_config", fmt.Appendf(nil, "IdentityFile %s\nUserKnownHostsFile %[1]s.hosts\nStrictHostKeyChecking accept-new\nBatchMode yes\n", key), 0o600))
	n.mustSucceed(os.WriteFile("/etc/ssh/sshd_config", fmt.Appendf(nil, "HostKey %s\nAuthorizedKeysFile %[1]s.pub\nStrictModes no\nPidFile none\nSubsystem sftp internal-sftp\n", key), 0o600))
	n.startStorageServer("22", "sshd", "-D")
	return remoteStorage{
		arguments: "sftp:root@" + wires.Gate + ":" + repository,
		mistakes:  map[string]string{"sftp:stranger@" + wires.Gate + ":" + repository: `ssh works there without a prompt`},
		rclone:    repository,
	}
}
