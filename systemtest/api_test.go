package systemtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestAPIExamples runs the shell and Go examples of docs/api.md against a follower.
func TestAPIExamples(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install curl jq", program)
		}
	}
	c, dir := startCluster(t, 2), t.TempDir()
	page, err := os.ReadFile("../docs/api.md")
	c.mustSucceed(err)
	blocks := map[string]string{}
	for _, match := range regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$").FindAllStringSubmatch(string(page), -1) {
		blocks[match[1]] += match[2]
	}
	c.mustSucceed(os.WriteFile(filepath.Join(dir, "main.go"), []byte(blocks["go"]), 0o600))
	env := []string{"CAIRN_CONFIG=" + c.AdminFile(), "NODE=" + c.pickFollower(c.Servers()).HTTPAddress()}
	out := runShell(t, dir, blocks["sh"], env...) + runShell(t, ".", `go run "$example"`, append(env, "example="+filepath.Join(dir, "main.go"))...)
	for _, want := range []string{"docs is available", "reason: NOT_FOUND", "share.created", "/v1/ShareService/CreateShare", "the token is revoked", "create succeeded"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
}

// TestConsoleShowsGrantedProjects logs in as a user with roles in two projects, creates a share
// through a follower's console, and reads the stream of live updates.
func TestConsoleShowsGrantedProjects(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("needs curl: apt-get install curl")
	}
	c, dir := startCluster(t, 2), t.TempDir()
	ca, err := c.CA()
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(filepath.Join(dir, "ca.pem"), ca, 0o600))
	out := runShell(t, dir, `
cairn user create ann --role reader --project web --out ann.toml
cairn user grant ann shop member
cairn share create secret --size 16MiB --project other >/dev/null 2>&1
cairn user roles --config ann.toml
console() { curl --silent --fail --cacert ca.pem -b cookies -c cookies "https://$NODE/console/$1" "${@:2}"; }
for _ in $(seq 100); do
  link=$(cairn user login --config ann.toml)
  console session -d "{\"token\": \"${link#*login=}\"}" | grep grants && break
  sleep 0.2
done
console call -d '{"call": "ShareService/CreateShare", "request": {"name": "docs", "project": "shop", "size": 16777216}}' >/dev/null
console call -d '{"call": "ShareService/CreateShare", "request": {"name": "docs", "size": 16777216}}'
console live --no-buffer --max-time 30 --get -d 'project=*' --data-urlencode 'watch={"call": "ShareService/ListShares", "request": {"project": "*"}}' | grep -m1 '"rows"' || true
cairn user revoke ann shop
`, "CAIRN_CONFIG="+c.AdminFile(), "NODE="+c.pickFollower(c.Servers()).HTTPAddress())
	for _, want := range []string{`"grants":{"shop":"member"}`, "has only role reader there", `"name":"docs"`, "revoked"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
	if strings.Contains(out, "secret") {
		t.Error("the console shows a share of another project")
	}
}
