package systemtest

import (
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// restServer is an append-only server of restic's REST protocol, with one empty repository.
type restServer struct {
	url      string // of the server, in restic's syntax
	location string // of the repository
	dir      string // of the repository, as the machine that expires backups sees it
	// files has "login", the password of the user cairn, and "password", that of the repository.
	files string
}

// loginFlags returns the flags with which "repository add" and "cluster rebuild" log in.
func (s restServer) loginFlags() string {
	return "--rest-user cairn --rest-password-file " + s.files + "/login"
}

// startRESTServer must precede the start of the cluster. It runs restic's own server, or rclone's
// where that is not installed.
func (n *networkCluster) startRESTServer() restServer {
	const login = "a login: with/@%signs"
	root, address := n.t.TempDir(), wires.Gate+":8000"
	s := restServer{url: "rest:http://" + address, location: "rest:http://" + address + "/cairn", dir: root + "/cairn", files: n.t.TempDir()}
	n.mustSucceed(os.CopyFS(s.dir, os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
	for _, name := range []string{"data", "index", "locks", "snapshots"} {
		n.mustSucceed(os.MkdirAll(filepath.Join(s.dir, name), 0o700))
	}
	hash := sha1.Sum([]byte(login))
	for name, text := range map[string]string{"login": login, "password": "secret", "htpasswd": "cairn:{SHA}" + base64.StdEncoding.EncodeToString(hash[:])} {
		n.mustSucceed(os.WriteFile(filepath.Join(s.files, name), []byte(text+"\n"), 0o600))
	}
	if _, err := exec.LookPath("restic-rest-server"); err == nil {
		n.startStorageServer("8000", "restic-rest-server", "--append-only", "--htpasswd-file", s.files+"/htpasswd", "--listen", address, "--path", root)
	} else {
		n.startStorageServer("8000", "rclone", "--config=", "serve", "restic", "--append-only", "--cache-objects=false", "--htpasswd", s.files+"/htpasswd", "--addr", address, root)
	}
	n.bypassProxyForRestic()
	return s
}

// bypassProxyForRestic prepares one more server. The tests' servers have a broken proxy, and
// backups over HTTP would use it.
func (n *networkCluster) bypassProxyForRestic() {
	server, err := n.Prepare()
	n.mustSucceed(err)
	n.useRestic(server, "restic")
}

// useRestic makes a server run that program from now on, without the proxy.
func (n *networkCluster) useRestic(server *local.Server, program string) {
	restic, err := exec.LookPath(program)
	n.mustSucceed(err)
	n.mustSucceed(os.MkdirAll(server.ToolDir(), 0o700))
	script := filepath.Join(server.ToolDir(), "restic")
	n.mustSucceed(os.WriteFile(script+".new", fmt.Appendf(nil, "#!/bin/sh\nNO_PROXY=%s exec %q \"$@\"\n", wires.Gate, restic), 0o700))
	n.mustSucceed(os.Rename(script+".new", script))
}

// preferNewRestic returns the restic 0.18 that .ci/run installs, or else the machine's.
func preferNewRestic() string {
	if cache, err := os.UserCacheDir(); err == nil {
		if path, err := exec.LookPath(cache + "/cairn/restic/bin/restic"); err == nil {
			return path
		}
	}
	return "restic"
}

// runOnVault runs a script as the machine that expires the backups, and returns its output.
func (n *networkCluster) runOnVault(s restServer, script string) string {
	n.t.Helper()
	out, err := runProgram(n.t.Context(), "env", "RESTIC_REPOSITORY="+s.dir, "RESTIC_PASSWORD_FILE="+s.files+"/password", "RESTIC_CACHE_DIR="+s.files+"/cache", "sh", "-ec", script)
	n.mustSucceed(err)
	return out
}
