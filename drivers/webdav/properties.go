package webdav

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	dav "golang.org/x/net/webdav"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// propertiesAttribute is the extended attribute that stores client-defined properties, so that
// every snapshot and replication stream includes them.
const propertiesAttribute = "user.cairn.properties"

// XML namespaces of the properties that map to file attributes. Local programs see the values that
// a WebDAV client sets, and the client sees their changes.
const (
	nsDAV       = "DAV:"
	nsApache    = "http://apache.org/dav/props/"
	nsMicrosoft = "urn:schemas-microsoft-com:"
)

// davName returns the XML name of a property defined in RFC 4918 or RFC 4331.
func davName(local string) xml.Name { return xml.Name{Space: nsDAV, Local: local} }

// propertyLayout is the stored JSON form of a property.
type propertyLayout struct {
	Space string `json:"s,omitempty"`
	Name  string `json:"n"`
	Lang  string `json:"l,omitempty"`
	XML   string `json:"x,omitempty"`
}

// loadProperties reads the client-defined properties of a file or directory.
func loadProperties(file *os.File) (map[xml.Name]dav.Property, error) {
	buffer := make([]byte, 64<<10) // the kernel's limit for an extended attribute
	size, err := unix.Fgetxattr(int(file.Fd()), propertiesAttribute, buffer)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return make(map[xml.Name]dav.Property), nil
	} else if err != nil {
		return nil, fmt.Errorf("properties of %s: %w", file.Name(), err)
	}
	var records []propertyLayout
	if err := json.Unmarshal(buffer[:size], &records); err != nil {
		return nil, fmt.Errorf("properties of %s: %w", file.Name(), err)
	}
	stored := make(map[xml.Name]dav.Property, len(records))
	for _, p := range records {
		name := xml.Name{Space: p.Space, Local: p.Name}
		stored[name] = dav.Property{XMLName: name, Lang: p.Lang, InnerXML: []byte(p.XML)}
	}
	return stored, nil
}

// storeProperties replaces the file's client-defined properties, if the share has enough free
// space. They count once for each of the file's names in the share.
func storeProperties(file *os.File, names int64, stored map[xml.Name]dav.Property, l *spaceTracker) error {
	records := make([]propertyLayout, 0, len(stored))
	for name, p := range stored {
		records = append(records, propertyLayout{name.Space, name.Local, p.Lang, string(p.InnerXML)})
	}
	slices.SortFunc(records, func(a, b propertyLayout) int { return strings.Compare(a.Space+"\x00"+a.Name, b.Space+"\x00"+b.Name) })
	var data []byte
	if len(records) > 0 {
		var err error
		if data, err = json.Marshal(records); err != nil {
			return err
		}
	}
	before, err := unix.Fgetxattr(int(file.Fd()), propertiesAttribute, nil)
	if errors.Is(err, unix.ENODATA) {
		before = 0
	} else if err != nil {
		return err
	}
	return l.withOverheadReserved(names*propertiesOverhead(before), names*propertiesOverhead(len(data)), func() error {
		switch {
		case len(data) > 0:
			return unix.Fsetxattr(int(file.Fd()), propertiesAttribute, data, 0)
		case before > 0:
			return unix.Fremovexattr(int(file.Fd()), propertiesAttribute)
		}
		return nil
	})
}

// propfindQuery is the set of properties that a PROPFIND requests.
type propfindQuery struct {
	all   bool // whether the client requests all properties
	names map[xml.Name]bool
}

func (q propfindQuery) includesProperty(name xml.Name) bool { return q.all || q.names[name] }

// needsStoredProperties reports whether the query includes properties that clients have stored. If
// it does not, a listing need not open every file.
func (q propfindQuery) needsStoredProperties() bool {
	for name := range q.names {
		if name.Space != nsDAV {
			return true
		}
	}
	return q.all
}

// parsePropfind parses the body of a PROPFIND, and leaves it for x/net/webdav to read again.
func (q *request) parsePropfind() error {
	body, err := q.readXML()
	if err != nil {
		return err
	}
	q.query = propfindQuery{all: len(bytes.TrimSpace(body)) == 0, names: make(map[xml.Name]bool)}
	decoder := xml.NewDecoder(bytes.NewReader(body))
	for depth := 0; ; {
		token, err := decoder.Token()
		if err != nil {
			return nil // End of input, or malformed XML, which x/net/webdav will report.
		}
		switch part := token.(type) {
		case xml.StartElement:
			for _, attribute := range part.Attr {
				if attribute.Name.Space == "xmlns" && attribute.Value == "" {
					return newHTTPError(http.StatusBadRequest, "the request's XML has a prefix without a namespace")
				}
			}
			switch {
			case depth == 1 && (part.Name == davName("allprop") || part.Name == davName("propname")):
				q.query.all = true
			case depth == 2:
				q.query.names[part.Name] = true
			}
			depth++
		case xml.EndElement:
			depth--
		}
	}
}

// DeadProps returns the requested properties that x/net/webdav does not implement itself.
func (d propfindNode) DeadProps() (map[xml.Name]dav.Property, error) {
	q := d.files.request
	found := make(map[xml.Name]dav.Property)
	if plain := d.info.IsDir() || d.info.Mode().IsRegular(); plain && q.query.needsStoredProperties() {
		stored, err := d.readStoredProperties()
		if err == nil {
			found = stored
		} else if !errors.Is(err, fs.ErrPermission) { // Files that the server cannot read are still listed.
			return nil, d.files.recordError(err)
		}
	}
	add := func(name xml.Name, value string) {
		found[name] = dav.Property{XMLName: name, InnerXML: []byte(value)}
	}
	if q.query.includesProperty(lockDiscovery) {
		add(lockDiscovery, q.lockDiscoveryXML(d.name))
	}
	if q.query.includesProperty(davName("creationdate")) {
		add(davName("creationdate"), d.creationTime(found).UTC().Format(time.RFC3339))
	}
	if name := (xml.Name{Space: nsApache, Local: "executable"}); q.query.includesProperty(name) && !d.info.IsDir() {
		add(name, map[bool]string{true: "T", false: "F"}[d.info.Mode()&0o100 != 0])
	}
	if name := (xml.Name{Space: nsMicrosoft, Local: "Win32LastModifiedTime"}); q.query.names[name] {
		add(name, d.info.ModTime().UTC().Format(http.TimeFormat))
	}
	if name := davName("supportedlock"); q.query.names[name] {
		add(name, supportedLocks)
	}
	for i, name := range []xml.Name{davName("quota-available-bytes"), davName("quota-used-bytes")} {
		if q.query.names[name] { // RFC 4331: return quota properties only if requested by name.
			quota, err := q.availableAndUsedBytes()
			if err != nil {
				return nil, d.files.recordError(err)
			}
			add(name, strconv.FormatInt(quota[i], 10))
		}
	}
	return found, nil
}

func (d propfindNode) readStoredProperties() (map[xml.Name]dav.Property, error) {
	file, _, err := openForReading(d.files.request.x.root, d.name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return loadProperties(file)
}

// creationTime returns the creation time that a client stored, or else the file's earliest
// timestamp.
func (d propfindNode) creationTime(stored map[xml.Name]dav.Property) time.Time {
	if at, err := http.ParseTime(string(stored[xml.Name{Space: nsMicrosoft, Local: "Win32CreationTime"}].InnerXML)); err == nil {
		return at
	}
	at := d.info.ModTime()
	if stat, ok := d.info.Sys().(*syscall.Stat_t); ok {
		if changed := time.Unix(stat.Ctim.Unix()); changed.Before(at) {
			return changed
		}
	}
	return at
}

// availableAndUsedBytes returns the share's free and used bytes, in that order.
func (q *request) availableAndUsedBytes() ([2]int64, error) {
	var disk unix.Statfs_t
	dir, err := q.x.root.Open(".")
	if err != nil {
		return [2]int64{}, err
	}
	defer dir.Close()
	if err := unix.Fstatfs(int(dir.Fd()), &disk); err != nil {
		return [2]int64{}, fmt.Errorf("free space: %w", err)
	}
	free := int64(disk.Bavail) * disk.Frsize
	if l := q.settings.usage; l != nil {
		available, used := l.freeAndUsedBytes()
		return [2]int64{min(free, available), used}, nil
	}
	return [2]int64{free, int64(disk.Blocks-disk.Bfree) * disk.Frsize}, nil
}

// proppatchNode is the file or directory that a PROPPATCH modifies.
type proppatchNode struct{ *node }

// DeadProps always fails. PROPFIND uses propfindNode instead.
func (proppatchNode) DeadProps() (map[xml.Name]dav.Property, error) {
	return nil, errors.ErrUnsupported
}

// Patch changes all of the properties or none.
func (p proppatchNode) Patch(patches []dav.Proppatch) ([]dav.Propstat, error) {
	q, response := p.files.request, dav.Propstat{Status: http.StatusOK}
	for _, one := range patches {
		response.Props = append(response.Props, one.Props...)
	}
	en, err := q.x.openSource(q.resolved.target)
	if err == nil {
		defer en.close()
		err = q.commitUnsharing(en, func(staged *privateCopy) error {
			return q.changeAttributes(en, staged, func(file *os.File, names int64) error {
				return applyPatches(file, names, patches, q.settings.usage)
			})
		})
	}
	switch {
	case errors.Is(err, cairn.ErrNoSpace), errors.Is(err, unix.ENOSPC), errors.Is(err, unix.E2BIG), errors.Is(err, unix.ERANGE), errors.Is(err, unix.EDQUOT):
		response.Status = http.StatusInsufficientStorage
	case errors.Is(err, unix.ENOTSUP), errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		response.Status = http.StatusForbidden
	case err != nil:
		return nil, p.files.recordError(err)
	}
	return []dav.Propstat{response}, nil
}

func applyPatches(file *os.File, names int64, patches []dav.Proppatch, l *spaceTracker) error {
	stored, err := loadProperties(file)
	if err != nil {
		return err
	}
	var modified time.Time
	executable := ""
	for _, one := range patches {
		for _, p := range one.Props {
			text := strings.TrimSpace(string(p.InnerXML))
			switch at, err := http.ParseTime(text); {
			case p.XMLName == xml.Name{Space: nsApache, Local: "executable"}:
				executable = text
			case p.XMLName == xml.Name{Space: nsMicrosoft, Local: "Win32LastModifiedTime"} && err == nil:
				modified = at
			case one.Remove:
				delete(stored, p.XMLName)
			default:
				stored[p.XMLName] = p
			}
		}
	}
	if err := storeProperties(file, names, stored, l); err != nil {
		return err
	}
	if executable != "" {
		if err := setExecutable(file, executable == "T"); err != nil {
			return err
		}
	}
	if modified.IsZero() {
		return nil
	}
	return setModTime(file, modified)
}

// setExecutable grants execute permission to every class that may read the file, or removes it from
// all.
func setExecutable(file *os.File, executable bool) error {
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return err
	}
	mode := info.Mode().Perm() &^ 0o111
	if executable {
		mode |= mode >> 2 & 0o111
	}
	return file.Chmod(mode)
}

// setModTime sets the file's modification time. Clients send whole seconds, so it adds the clock's
// nanoseconds to give two versions of a file different entity tags.
func setModTime(file *os.File, at time.Time) error {
	at = at.Truncate(time.Second).Add(time.Duration(time.Now().Nanosecond()))
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return fmt.Errorf("stat %s: %w", file.Name(), err)
	}
	// Set both times. If only the modification time is set, inotify reports a write (IN_MODIFY).
	return tree.SetTimes(int(file.Fd()), stat.Atim, unix.NsecToTimespec(at.UnixNano()))
}
