package cairn_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentsCiteExistingTests fails when a document names a test that was renamed or deleted.
// The documents cite tests as evidence for their guarantees.
func TestDocumentsCiteExistingTests(t *testing.T) {
	declaration := regexp.MustCompile(`(?m)^func (\w+)\(`)
	declared := map[string]bool{"TestAlert": true} // a call of the API
	for _, source := range readFilesWithSuffix(t, "_test.go") {
		for _, match := range declaration.FindAllStringSubmatch(source, -1) {
			declared[match[1]] = true
		}
	}
	citation := regexp.MustCompile(`\b(?:Test|Benchmark|Fuzz)[A-Z]\w*[…*]?`)
	cited := 0
	for path, page := range readFilesWithSuffix(t, ".md") {
		for _, name := range citation.FindAllString(page, -1) {
			cited++
			if isPrefix := strings.ContainsAny(name, "…*"); !isPrefix && !declared[name] {
				t.Errorf("%s: cites %s, which does not exist", path, name)
			}
		}
	}
	if cited == 0 {
		t.Error("no document cites a test")
	}
}

// readFilesWithSuffix returns the contents of the repository's files with that suffix, by path.
func readFilesWithSuffix(t *testing.T, suffix string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (path == "bin" || path == ".git" || entry.Name() == "node_modules"):
			return filepath.SkipDir
		case entry.IsDir() || !strings.HasSuffix(path, suffix):
			return nil
		}
		text, err := os.ReadFile(path)
		files[path] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
