package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// TestCoverageDocReferencesExist checks that the commands, API methods and tests named in
// the comparisons with Manila and Cinder exist.
func TestCoverageDocReferencesExist(t *testing.T) {
	var text []byte
	for _, file := range []string{"docs/coverage.md", "docs/development/openstack-methods.md", "drivers/DESIGN.md"} {
		page, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, page...)
	}
	tests, root := findTestNames(t, "../../.."), (&App{}).newRootCmd()
	kinds := map[string]int{}
	for _, code := range regexp.MustCompile("`[^`]+`").FindAllString(string(text), -1) {
		name := strings.Trim(code, "`")
		service, method, dotted := strings.Cut(name, ".")
		switch {
		case strings.HasPrefix(name, "cairn "):
			kinds["commands"]++
			if cmd, _, err := root.Find(strings.Fields(name)[1:]); err != nil || cmd.HasSubCommands() {
				t.Errorf("%s: there is no such command", name)
			}
		case strings.HasPrefix(name, "Test"):
			kinds["tests"]++
			if !tests[name] {
				t.Errorf("%s: there is no such test", name)
			}
		case dotted && strings.HasSuffix(service, "Service"):
			kinds["methods"]++
			found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("cairn.v1." + name))
			if _, ok := found.(protoreflect.MethodDescriptor); err != nil || !ok {
				t.Errorf("%s: the API has no method %s", name, method)
			}
		}
	}
	for _, kind := range []string{"commands", "tests", "methods"} {
		if kinds[kind] < 20 {
			t.Errorf("found only %d %s: the test no longer parses the page correctly", kinds[kind], kind)
		}
	}
}

// findTestNames returns the names of all tests under root.
func findTestNames(t *testing.T, root string) map[string]bool {
	t.Helper()
	found, testDecl := map[string]bool{}, regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, match := range testDecl.FindAllSubmatch(text, -1) {
			found[string(match[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}
