package webdav

import (
	"strings"
	"testing"
	"time"
)

// TestIfHeaderConditionsApplyToTaggedPaths checks that each condition applies to its tagged path,
// and that a token applies to everything that its lock covers.
func TestIfHeaderConditionsApplyToTaggedPaths(t *testing.T) {
	for name, test := range map[string]struct {
		// Placeholders: TOKEN locks /dir/locked, OTHER locks /other, TAG is the ETag of /free, URL
		// is the share's URL.
		method, path, condition string
		status                  int
	}{
		"move of a file locked by the client": {"MOVE", "/dir/locked", "(<TOKEN>)", 201},
		"moved without the token":             {"MOVE", "/dir/locked", "", 423},
		"moved by another condition":          {"MOVE", "/dir/locked", "(Not <DAV:no-lock>)", 423},
		"copied without the token":            {"COPY", "/dir/locked", "(Not <DAV:no-lock>)", 201},
		"a token for another file":            {"PUT", "/free", "(<TOKEN>)", 412},
		"either list":                         {"PUT", "/free", "(<TOKEN>) (Not <TOKEN>)", 204},
		"Not with another ETag":               {"PUT", "/free", `(Not ["x"])`, 204},
		"Not with the current ETag":           {"PUT", "/free", `(Not [TAG])`, 412},
		"token and version":                   {"PUT", "/dir/locked", `(<TOKEN> Not ["x"])`, 204},
		"a tagged list":                       {"PUT", "/dir/locked", "<URL/dir/locked> (<TOKEN>)", 204},
		"a list for another path":             {"PUT", "/free", "<URL/dir/locked> (<TOKEN>)", 204},
		"a list for another path, and locked": {"PUT", "/dir/locked", "<URL/free> (Not <DAV:no-lock>)", 423},
		"tokens of both":                      {"MOVE", "/dir/locked", "<URL/dir/locked> (<TOKEN>) <URL/other> (<OTHER>)", 201},
		"a directory with a lock inside":      {"DELETE", "/dir", "(Not <DAV:no-lock>)", 423},
		"malformed header":                    {"PUT", "/free", "nonsense", 400},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeFile("dir/locked", "old")
			f.writeFile("free", "old")
			f.writeFile("other", "old")
			f.mustExport()
			to := "/moved"
			token, other := f.acquireLock("/dir/locked"), ""
			if name == "tokens of both" {
				to, other, test.status = "/other", f.acquireLock("/other"), 204
			}
			tag := f.expectStatus(200, "GET", "/free", "").header.Get("ETag")
			condition := strings.NewReplacer("<TOKEN>", token, "<OTHER>", other, "TAG", tag, "URL", f.url("")).Replace(test.condition)
			headers := []string{"Destination: " + to}
			if condition != "" {
				headers = append(headers, "If: "+condition)
			}
			f.expectStatus(test.status, test.method, test.path, "", headers...)
		})
	}
}

// TestIfUnmodifiedSince checks that a conditional PUT does not overwrite a newer version.
func TestIfUnmodifiedSince(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	at := func(d time.Duration) string {
		return "If-Unmodified-Since: " + time.Now().Add(d).UTC().Format(time.RFC1123[:26]+"GMT")
	}
	f.expectStatus(412, "PUT", "/file", "x", at(-time.Hour))
	f.expectStatus(204, "PUT", "/file", "x", at(time.Hour))
	f.expectStatus(201, "PUT", "/new", "x", at(-time.Hour))
	f.expectStatus(409, "PUT", "/file/below", "x", at(-time.Hour))
}
