package webdav

import (
	"strings"
	"testing"
)

// TestPutWithContentRange checks that a client can resume an upload or overwrite a range, and that
// a rejected range leaves the file unchanged.
func TestPutWithContentRange(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize, f.spec.Size = true, 20
	f.mustExport()
	f.expectStatus(201, "PUT", "/file", "01234", "Content-Range: bytes 0-4/10")
	f.expectStatus(204, "PUT", "/file", "56789", "Content-Range: bytes 5-9/10")
	f.expectStatus(204, "PUT", "/file", "xx", "Content-Range: bytes 2-3/*")
	f.expectFileContent("file", "01xx456789")
	for content, header := range map[string]string{"a": "bytes 11-11/12", "ab": "bytes 0-0/1", "c": "lines 1-1/1", "d": "bytes 3-2/9"} {
		status := 400
		if content == "a" {
			status = 416
		}
		f.expectStatus(status, "PUT", "/file", content, "Content-Range: "+header)
	}
	f.expectStatus(507, "PUT", "/file", strings.Repeat("y", 11), "Content-Range: bytes 10-20/21")
	f.expectFileContent("file", "01xx456789")
	f.checkTrackedUsage()
	f.expectEmptyStaging()
}
