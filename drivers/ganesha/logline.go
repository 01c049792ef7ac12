package ganesha

import (
	"regexp"
	"strconv"
)

// logEntry is one parsed line of Ganesha's log.
type logEntry struct {
	function, component, level, text string
}

var logLine = regexp.MustCompile(`\[[^\]]*\] (\S+) :([^:]+) :(\S+) ?:(.*)$`)

func parseLogLine(text string) (logEntry, bool) {
	m := logLine.FindStringSubmatch(text)
	if m == nil {
		return logEntry{}, false
	}
	return logEntry{m[1], m[2], m[3], m[4]}, true
}

// Patterns for log lines that contain an export ID (src/support/exports.c). Since Ganesha 5.8, an
// address precedes the ID in the export list.
var (
	listedPattern = regexp.MustCompile(`^Export +(?:0x[0-9a-f]+ +)?(\d+) pseudo \(`)
	freedPattern  = regexp.MustCompile(`^Free resources for export \S+ id (\d+) path`)
)

// matchExportID returns the export ID that pattern captures in text.
func matchExportID(pattern *regexp.Regexp, text string) (uint16, bool) {
	m := pattern.FindStringSubmatch(text)
	if m == nil {
		return 0, false
	}
	n, err := strconv.ParseUint(m[1], 10, 16)
	return uint16(n), err == nil
}

// isSevere reports whether the operator should see the line. It ignores the errors about D-Bus,
// Kerberos and rpcbind that Ganesha logs at every start, because they are not needed.
func (l logEntry) isSevere() bool {
	switch l.component {
	case "DBUS", "NFS CB", "DISP":
		return l.level == "FATAL"
	}
	return l.level == "FATAL" || l.level == "CRIT" || l.level == "MAJ"
}
