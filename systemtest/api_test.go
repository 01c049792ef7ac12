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
	c, dir := start(t, 2), t.TempDir()
	page, err := os.ReadFile("../docs/api.md")
	c.check(err)
	blocks := map[string]string{}
	for _, match := range regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$").FindAllStringSubmatch(string(page), -1) {
		blocks[match[1]] += match[2]
	}
	c.check(os.WriteFile(filepath.Join(dir, "main.go"), []byte(blocks["go"]), 0o600))
	env := []string{"CAIRN_CONFIG=" + c.AdminFile(), "NODE=" + c.follower(c.Servers()).HTTPAddress()}
	out := shell(t, dir, blocks["sh"], env...) + shell(t, ".", `go run "$example"`, append(env, "example="+filepath.Join(dir, "main.go"))...)
	for _, want := range []string{"docs is available", "reason: NOT_FOUND", "share.created", "/v1/ShareService/CreateShare", "the token is revoked", "create succeeded"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
}
