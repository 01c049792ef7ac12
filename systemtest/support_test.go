package systemtest

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSupportBundleHasNoSecrets checks that a support bundle contains no secret that a user typed
// or Cairn generated. It covers a healthy cluster, a lost quorum, and a cluster with no running
// server.
func TestSupportBundleHasNoSecrets(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	first, err := c.Prepare()
	c.mustSucceed(err)
	s := &secretTracker{cluster: c, byOrigin: map[string]string{}, isFreeText: map[string]bool{}}
	overISCSI := s.addConfigSecrets(first)
	c.mustSucceed(c.Start(t.Context(), 2))
	s.createClusterSecrets(overISCSI)
	s.plantSecretsInBadConfigAndLog(first)

	asAdmin := func(args ...string) cliResult { return c.runCLIAt([]*local.Server{first}, args...) }
	files := s.createAndScanBundle(asAdmin, "--server", first.File)
	for name, word := range map[string]string{
		"README.txt": "support-bundle", "version.txt": "cairn ", "cluster.json": `"leader"`, "nodes.json": first.Name, "pools.json": first.Name + "/data",
		"shares.json": `"docs"`, "events.json": "share.created", "why.txt": "healthy", "configuration.txt": first.DataDir(),
		"doctor.txt": "data directory", "network.txt": "certificate", "log.txt": "node is a member",
	} {
		if !strings.Contains(files[name], word) {
			t.Errorf("%s does not have %q:\n%s", name, word, files[name])
		}
	}

	member := filepath.Join(t.TempDir(), "bob.toml")
	c.mustRun(nil, "user", "create", "bob", "--role", "member", "--project", "default", "--out", member)
	s.trackKeysIn(filepath.Dir(member))
	files = s.createAndScanBundle(func(args ...string) cliResult { return c.runLocalCommand("", args...) }, "--config", member)
	if !strings.Contains(files["shares.json"], `"docs"`) || !strings.Contains(files["events.json"], "share.created") || !strings.Contains(files["README.txt"], "nodes.json is missing: user bob") {
		t.Errorf("unexpected bundle for a project member: %v", files)
	}

	s.scanRunningServer(first)
	other := c.Servers()[1]
	c.mustSucceed(other.Kill())
	files = s.createAndScanBundle(asAdmin, "--server", first.File)
	for name, word := range map[string]string{
		"README.txt": "may be outdated", "cluster.json": other.Name, "nodes.json": first.Name, "pools.json": first.Name + "/data", "shares.json": `"docs"`, "events.json": "share.created",
		"why.txt": "== node/" + other.Name,
	} {
		if !strings.Contains(files[name], word) {
			t.Errorf("without a quorum, %s does not have %q:\n%s", name, word, files[name])
		}
	}

	c.mustSucceed(first.Kill())
	files = s.createAndScanBundle(asAdmin, "--server", first.File, "--log", first.Log, "--timeout", "10s")
	if !strings.Contains(files["log.txt"], "node is a member") || !strings.Contains(files["README.txt"], "is missing") || files["nodes.json"] != "" {
		t.Errorf("unexpected bundle without a running server: %v", files)
	}
	s.scanServerFiles()
}

// secretTracker records the secrets that must not leak, keyed by a description of their origin.
type secretTracker struct {
	*cluster
	byOrigin map[string]string
	// isFreeText marks secrets typed into fields that the cluster stores or displays verbatim. Only
	// support bundles must omit them.
	isFreeText map[string]bool
}

func (s *secretTracker) trackSecret(origin, secret string) {
	s.t.Helper()
	if len(secret) < 12 {
		s.t.Fatalf("%s: %q is too short to search for", origin, secret)
	}
	s.byOrigin[origin] = secret
}

// newFreeTextSecret generates and tracks a secret for a field that is not meant to hold secrets.
func (s *secretTracker) newFreeTextSecret(origin string) string {
	secret := s.newSecret(origin)
	s.isFreeText[origin] = true
	return secret
}

// newSecret generates and tracks a unique secret that stands for user input.
func (s *secretTracker) newSecret(origin string) string {
	secret := fmt.Sprintf("hunter2-%s-%d", origin, len(s.byOrigin))
	s.trackSecret(origin, secret)
	return secret
}

// addConfigSecrets adds secrets to a server's configuration and to the files that it names. It
// reports whether the server serves iSCSI.
func (s *secretTracker) addConfigSecrets(server *local.Server) (overISCSI bool) {
	s.t.Helper()
	host := &volumeHost{s.cluster, s.t.TempDir()}
	overISCSI = host.configureISCSI(server)
	config, err := os.ReadFile(server.File)
	s.mustSucceed(err)
	password := filepath.Join(s.t.TempDir(), "password")
	s.mustSucceed(os.WriteFile(password, []byte(s.newSecret("backup-password")), 0o600))
	s.mustSucceed(os.WriteFile(server.File, fmt.Appendf([]byte(fmt.Sprintf("labels = { key = %q }\n%s", s.newFreeTextSecret("label"), config)),
		"[backup.offsite]\nrepository = %q\npassword_file = %q\n", "s3:https://127.0.0.1:1/"+s.newFreeTextSecret("bucket"), password), 0o600))
	return overISCSI
}

// createClusterSecrets makes the cluster generate secrets, such as passwords and tokens. It also
// stores secrets in free-text fields, as a careless user might.
func (s *secretTracker) createClusterSecrets(overISCSI bool) {
	s.t.Helper()
	s.createShare("docs", "1GiB")
	var access cairnv1.AllowAccessResponse
	s.mustRun(&access, "access", "allow", "docs", "user", "ann", "rw")
	s.trackSecret("access password", access.GetPassword().GetPassword())
	s.mustRun(nil, "share", "set", "docs", "key="+s.newFreeTextSecret("metadata"), "--description", s.newFreeTextSecret("description"))
	var offer cairnv1.OfferShareResponse
	s.mustRun(&offer, "share", "transfer", "docs")
	_, key, _ := strings.Cut(offer.GetKey(), ".")
	s.trackSecret("transfer key", key)
	token, err := s.Token(s.t.Context(), "n9")
	s.mustSucceed(err)
	s.trackSecret("join token", token)
	decoded, err := base64.RawURLEncoding.DecodeString(token)
	s.mustSucceed(err)
	var parts struct{ Secret string }
	s.mustSucceed(json.Unmarshal(decoded, &parts))
	s.trackSecret("secret in the join token", parts.Secret)

	s.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--proto", "nbd")
	var attachment cairnv1.Attachment
	s.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
	s.trackSecret("NBD secret", path.Base(attachment.GetUrls()[0]))
	if overISCSI {
		s.mustRun(nil, "volume", "create", "lun", "--size", "8MiB", "--proto", "iscsi")
		s.mustRun(&attachment, "volume", "attach", "lun", "--host", "web1", "--initiator", "iqn.2020-01.org.example:web1")
		s.trackSecret("CHAP password", attachment.GetConnection().GetData().GetAuthPassword())
		s.trackSecret("CHAP password of the target", attachment.GetConnection().GetData().GetTargetAuthPassword())
	}
	for _, server := range s.Servers() {
		s.trackKeysIn(filepath.Join(server.DataDir(), "identity"))
	}
	s.trackKeysIn(filepath.Dir(s.Servers()[0].Dir)) // The cluster's directory contains the administrator's key.
}

// trackKeysIn tracks every private key in a directory's files, and the keys in identity.json.
func (s *secretTracker) trackKeysIn(dir string) {
	s.t.Helper()
	entries, err := os.ReadDir(dir)
	s.mustSucceed(err)
	before := len(s.byOrigin)
	for _, entry := range entries {
		if entry.IsDir() {
			continue
		}
		file := filepath.Join(dir, entry.Name())
		text, err := os.ReadFile(file)
		s.mustSucceed(err)
		for _, block := range regexp.MustCompile(`(?s)-----BEGIN PRIVATE KEY-----.*?-----END PRIVATE KEY-----\n`).FindAll(text, -1) {
			key, _ := pem.Decode(block)
			if key == nil {
				s.t.Fatalf("%s: its key cannot be read", file)
			}
			// Use the second line of the key, because the first line is the same for all keys of a
			// type.
			s.trackSecret(file, strings.Split(string(block), "\n")[2])
		}
		for _, key := range regexp.MustCompile(`"(GossipKey|ClusterKey)": ?"([^"]+)"`).FindAllSubmatch(text, -1) {
			s.trackSecret(file+" "+string(key[1]), string(key[2]))
		}
	}
	if len(s.byOrigin) == before {
		s.t.Fatalf("%s: has no keys", dir)
	}
}

// plantSecretsInBadConfigAndLog makes a running server reload invalid configurations that have
// secrets in the wrong fields. It also appends another program's secret to the server's log.
func (s *secretTracker) plantSecretsInBadConfigAndLog(server *local.Server) {
	s.t.Helper()
	good, err := os.ReadFile(server.File)
	s.mustSucceed(err)
	for _, wrong := range []string{
		strings.Replace(string(good), "s3:https://", "s3:https://AKIA:"+s.newSecret("repository")+"@", 1),
		strings.Replace(string(good), "password_file = \"", "password_file = \""+s.newFreeTextSecret("password_file"), 1),
		"[https]\ncertificate = \"/c\"\nkey = \"" + s.newFreeTextSecret("https.key") + "\"\n",
		s.newFreeTextSecret("unknown-key") + " = 1\n",
		"listen = \"" + s.newFreeTextSecret("listen") + "\"\n",
	} {
		s.mustSucceed(os.WriteFile(server.File, []byte(wrong), 0o600))
		before := strings.Count(s.readServerLog(server), "not reloaded")
		s.mustSucceed(server.Signal(syscall.SIGHUP))
		s.waitUntil(10*time.Second, "the server to reject "+wrong, func(context.Context) (bool, error) {
			return strings.Count(s.readServerLog(server), "not reloaded") > before, nil
		})
	}
	s.mustSucceed(os.WriteFile(server.File, good, 0o600))
	log, err := os.OpenFile(server.Log, os.O_APPEND|os.O_WRONLY, 0)
	s.mustSucceed(err)
	_, err = fmt.Fprintf(log, "export AWS_SECRET_ACCESS_KEY=%s\n", s.newFreeTextSecret("log"))
	s.mustSucceed(err)
	s.mustSucceed(log.Close())
}

func (s *secretTracker) readServerLog(server *local.Server) string {
	s.t.Helper()
	text, err := os.ReadFile(server.Log)
	s.mustSucceed(err)
	return string(text)
}

// createAndScanBundle creates a support bundle, checks that it contains no tracked secret, and
// returns its files by name.
func (s *secretTracker) createAndScanBundle(run func(args ...string) cliResult, args ...string) map[string]string {
	s.t.Helper()
	dir := s.t.TempDir()
	archive := filepath.Join(dir, "bundle.tar.gz")
	if o := run(append([]string{"support-bundle", "--out", archive}, args...)...); o.code != 0 {
		s.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if out, err := exec.CommandContext(s.t.Context(), "tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
		s.t.Fatalf("tar: %v: %s", err, out)
	}
	files := map[string]string{}
	entries, err := os.ReadDir(filepath.Join(dir, "cairn-support"))
	s.mustSucceed(err)
	for _, entry := range entries {
		text, err := os.ReadFile(filepath.Join(dir, "cairn-support", entry.Name()))
		s.mustSucceed(err)
		files[entry.Name()] = string(text)
		for origin, secret := range s.byOrigin {
			if strings.Contains(string(text), secret) {
				s.t.Errorf("%s leaks a secret (%s)", entry.Name(), origin)
			}
		}
	}
	return files
}
