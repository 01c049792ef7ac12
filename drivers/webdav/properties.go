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

// propertiesAttribute is the extended attribute that has the properties which clients have stored. So they are in every snapshot and stream of the share.
const propertiesAttribute = "user.cairn.properties"

// Properties that are attributes of the file, so that other programs see what a client has set, and the other way round.
const (
	nsDAV       = "DAV:"
	nsApache    = "http://apache.org/dav/props/"
	nsMicrosoft = "urn:schemas-microsoft-com:"
)

// davName is a property of RFC 4918 or 4331.
func davName(local string) xml.Name { return xml.Name{Space: nsDAV, Local: local} }

// propertyLayout is a property as it is kept.
type propertyLayout struct {
	Space string `json:"s,omitempty"`
	Name  string `json:"n"`
	Lang  string `json:"l,omitempty"`
	XML   string `json:"x,omitempty"`
}

// storedProperties reads what clients have stored about a file or directory.
func storedProperties(file *os.File) (map[xml.Name]dav.Property, error) {
	buffer := make([]byte, 64<<10) // the kernel's limit
	size, err := unix.Fgetxattr(int(file.Fd()), propertiesAttribute, buffer)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return make(map[xml.Name]dav.Property), nil
	} else if err != nil {
		return nil, fmt.Errorf("properties of %s: %w", file.Name(), err)
	}
	var kept []propertyLayout
	if err := json.Unmarshal(buffer[:size], &kept); err != nil {
		return nil, fmt.Errorf("properties of %s: %w", file.Name(), err)
	}
	stored := make(map[xml.Name]dav.Property, len(kept))
	for _, p := range kept {
		name := xml.Name{Space: p.Space, Local: p.Name}
		stored[name] = dav.Property{XMLName: name, Lang: p.Lang, InnerXML: []byte(p.XML)}
	}
	return stored, nil
}

// storeProperties replaces them, within the size of the share.
func storeProperties(file *os.File, stored map[xml.Name]dav.Property, l *ledger) error {
	kept := make([]propertyLayout, 0, len(stored))
	for name, p := range stored {
		kept = append(kept, propertyLayout{name.Space, name.Local, p.Lang, string(p.InnerXML)})
	}
	slices.SortFunc(kept, func(a, b propertyLayout) int { return strings.Compare(a.Space+"\x00"+a.Name, b.Space+"\x00"+b.Name) })
	var data []byte
	if len(kept) > 0 {
		var err error
		if data, err = json.Marshal(kept); err != nil {
			return err
		}
	}
	before, err := unix.Fgetxattr(int(file.Fd()), propertiesAttribute, nil)
	if errors.Is(err, unix.ENODATA) {
		before = 0
	} else if err != nil {
		return err
	}
	return l.change(propertiesCost(before), propertiesCost(len(data)), func() error {
		switch {
		case len(data) > 0:
			return unix.Fsetxattr(int(file.Fd()), propertiesAttribute, data, 0)
		case before > 0:
			return unix.Fremovexattr(int(file.Fd()), propertiesAttribute)
		}
		return nil
	})
}

// question is what a PROPFIND asks for.
type question struct {
	all   bool // whatever there is
	names map[xml.Name]bool
}

func (q question) wants(name xml.Name) bool { return q.all || q.names[name] }

// wantsStored: a list of live properties does not need to open every file.
func (q question) wantsStored() bool {
	for name := range q.names {
		if name.Space != nsDAV {
			return true
		}
	}
	return q.all
}

// ask reads the body of a PROPFIND, which x/net/webdav reads again.
func (q *request) ask() error {
	body, err := q.readXML()
	if err != nil {
		return err
	}
	q.asked = question{all: len(bytes.TrimSpace(body)) == 0, names: make(map[xml.Name]bool)}
	decoder := xml.NewDecoder(bytes.NewReader(body))
	for depth := 0; ; {
		token, err := decoder.Token()
		if err != nil {
			return nil // at the end, or where x/net/webdav finds the same mistake
		}
		switch part := token.(type) {
		case xml.StartElement:
			for _, attribute := range part.Attr {
				if attribute.Name.Space == "xmlns" && attribute.Value == "" {
					return refuse(http.StatusBadRequest, "the request's XML has a prefix without a namespace")
				}
			}
			switch {
			case depth == 1 && (part.Name == davName("allprop") || part.Name == davName("propname")):
				q.asked.all = true
			case depth == 2:
				q.asked.names[part.Name] = true
			}
			depth++
		case xml.EndElement:
			depth--
		}
	}
}

// DeadProps gives x/net/webdav the properties that it does not know.
func (d discovered) DeadProps() (map[xml.Name]dav.Property, error) {
	q := d.files.request
	found := make(map[xml.Name]dav.Property)
	if plain := d.info.IsDir() || d.info.Mode().IsRegular(); plain && q.asked.wantsStored() {
		stored, err := d.stored()
		if err == nil {
			found = stored
		} else if !errors.Is(err, fs.ErrPermission) { // what the server may not read is listed all the same
			return nil, d.files.note(err)
		}
	}
	add := func(name xml.Name, value string) {
		found[name] = dav.Property{XMLName: name, InnerXML: []byte(value)}
	}
	if q.asked.wants(lockDiscovery) {
		add(lockDiscovery, q.discover(d.name))
	}
	if q.asked.wants(davName("creationdate")) {
		add(davName("creationdate"), d.created(found).UTC().Format(time.RFC3339))
	}
	if name := (xml.Name{Space: nsApache, Local: "executable"}); q.asked.wants(name) && !d.info.IsDir() {
		add(name, map[bool]string{true: "T", false: "F"}[d.info.Mode()&0o100 != 0])
	}
	if name := (xml.Name{Space: nsMicrosoft, Local: "Win32LastModifiedTime"}); q.asked.names[name] {
		add(name, d.info.ModTime().UTC().Format(http.TimeFormat))
	}
	if name := davName("supportedlock"); q.asked.names[name] {
		add(name, supportedLocks)
	}
	for i, name := range []xml.Name{davName("quota-available-bytes"), davName("quota-used-bytes")} {
		if q.asked.names[name] { // RFC 4331: only by its name
			room, err := q.room()
			if err != nil {
				return nil, d.files.note(err)
			}
			add(name, strconv.FormatInt(room[i], 10))
		}
	}
	return found, nil
}

func (d discovered) stored() (map[xml.Name]dav.Property, error) {
	file, _, err := readable(d.files.request.x.root, d.name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return storedProperties(file)
}

// created is what a client has said, or else the earliest time that the file has.
func (d discovered) created(stored map[xml.Name]dav.Property) time.Time {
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

// room is how many bytes are free and used in the share.
func (q *request) room() ([2]int64, error) {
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
	if l := q.terms.ledger; l != nil {
		available, used := l.quota()
		return [2]int64{min(free, available), used}, nil
	}
	return [2]int64{free, int64(disk.Blocks-disk.Bfree) * disk.Frsize}, nil
}

// patched is what a PROPPATCH changes.
type patched struct{ *node }

// DeadProps belongs to PROPFIND.
func (patched) DeadProps() (map[xml.Name]dav.Property, error) { return nil, errors.ErrUnsupported }

// Patch changes all of the properties or none.
func (p patched) Patch(patches []dav.Proppatch) ([]dav.Propstat, error) {
	q, answer := p.files.request, dav.Propstat{Status: http.StatusOK}
	for _, one := range patches {
		answer.Props = append(answer.Props, one.Props...)
	}
	err := q.commit(func() error {
		file, _, err := readable(q.x.root, q.place.leads)
		if err != nil {
			return err
		}
		defer file.Close()
		if err := patch(file, patches, q.terms.ledger); err != nil {
			return err
		}
		return q.x.owner.disk.sync(file)
	})
	switch {
	case errors.Is(err, cairn.ErrNoSpace), errors.Is(err, unix.ENOSPC), errors.Is(err, unix.E2BIG), errors.Is(err, unix.ERANGE), errors.Is(err, unix.EDQUOT):
		answer.Status = http.StatusInsufficientStorage
	case errors.Is(err, unix.ENOTSUP), errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		answer.Status = http.StatusForbidden
	case err != nil:
		return nil, p.files.note(err)
	}
	return []dav.Propstat{answer}, nil
}

func patch(file *os.File, patches []dav.Proppatch, l *ledger) error {
	stored, err := storedProperties(file)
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
	if err := storeProperties(file, stored, l); err != nil {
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
	return setModified(file, modified)
}

// setExecutable lets those who may read a file run it, or nobody.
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

// setModified sets the time of the last change. Clients say it in whole seconds; the rest is that of the clock, so that two versions of a file have different
// entity tags.
func setModified(file *os.File, at time.Time) error {
	at = at.Truncate(time.Second).Add(time.Duration(time.Now().Nanosecond()))
	now := unix.NsecToTimespec(at.UnixNano())
	return tree.SetTimes(int(file.Fd()), unix.Timespec{Nsec: unix.UTIME_OMIT}, now)
}
