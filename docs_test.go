package cairn_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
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

func TestDocumentLinksResolve(t *testing.T) {
	pages := readFilesWithSuffix(t, ".md")
	anchors := map[string][]string{}
	for path, page := range pages {
		anchors[path] = findAnchors(page)
	}
	checked := 0
	for path, page := range pages {
		for _, link := range findRelativeLinks(page) {
			checked++
			target, anchor, _ := strings.Cut(link, "#")
			if target == "" {
				target = filepath.Base(path)
			}
			target = filepath.Join(filepath.Dir(path), target)
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: link %s: %v", path, link, err)
			} else if known, isPage := anchors[target]; isPage && anchor != "" && !slices.Contains(known, anchor) {
				t.Errorf("%s: link %s: the page has no such heading", path, link)
			}
		}
	}
	if checked == 0 {
		t.Error("no document has a link")
	}
}

// TestManualLinksToNoDesignDocument keeps what an administrator must know on the manual's pages.
func TestManualLinksToNoDesignDocument(t *testing.T) {
	for path, page := range readFilesWithSuffix(t, ".md") {
		if !strings.HasPrefix(path, "docs/") || strings.HasPrefix(path, "docs/development/") || path == "docs/architecture.md" {
			continue
		}
		if path == "docs/README.md" {
			page, _, _ = strings.Cut(page, "\n## For developers\n")
		}
		for _, link := range findRelativeLinks(page) {
			if strings.Contains(link, "DESIGN.md") {
				t.Errorf("%s: links to %s; state the fact on the page instead", path, link)
			}
		}
	}
}

// findRelativeLinks returns the targets of a page's links and images, except URLs.
func findRelativeLinks(page string) []string {
	prose := regexp.MustCompile("`[^`\n]*`").ReplaceAllString(removeCodeBlocks(page), "")
	var links []string
	for _, match := range regexp.MustCompile(`\]\(([^):\s]+)\)`).FindAllStringSubmatch(prose, -1) {
		links = append(links, match[1])
	}
	return links
}

// findAnchors returns the anchors that GitHub derives from a page's headings. It omits the numbered
// ones of repeated headings, because a new section would silently change their target.
func findAnchors(page string) []string {
	punctuation := regexp.MustCompile(`\]\(.*?\)|[^\pL\pN_ -]`)
	var anchors []string
	for _, match := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(removeCodeBlocks(page), -1) {
		words := punctuation.ReplaceAllString(strings.ToLower(match[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	return anchors
}

func removeCodeBlocks(page string) string {
	return regexp.MustCompile("(?ms)^ *```.*?^ *```").ReplaceAllString(page, "")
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
