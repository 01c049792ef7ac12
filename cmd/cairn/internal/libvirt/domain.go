// Package libvirt reads what libvirt knows about the guests of this machine, and stores what one
// call of its hook leaves for the next. It does not call the cluster, or libvirt.
package libvirt

import (
	"encoding/xml"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
)

// Guest is a libvirt domain with its Cairn disks.
type Guest struct {
	Name  string
	Disks []Disk
}

// Disk is a guest's use of a volume or snapshot.
type Disk struct {
	ID          string
	IsReadOnly  bool
	IsShareable bool // other guests may write to it
}

// IsExclusive reports whether the guest writes to the disk, and relies on being the only writer.
func (d Disk) IsExclusive() bool { return !d.IsReadOnly && !d.IsShareable }

// domainXML is a guest's definition, or the status file that contains one.
type domainXML struct {
	Name   string     `xml:"name"`
	Disks  []diskXML  `xml:"devices>disk"`
	Domain *domainXML `xml:"domain"`
}

type diskXML struct {
	Source struct {
		Device string `xml:"dev,attr"`
	} `xml:"source"`
	ReadOnly  *struct{} `xml:"readonly"`
	Shareable *struct{} `xml:"shareable"`
	Backing   *diskXML  `xml:"backingStore"`
	Mirror    *diskXML  `xml:"mirror"` // the target of virsh blockcopy
}

// ParseGuest reads the XML of a domain. It returns cairn.ErrInvalid for a Cairn disk that can
// never be attached, together with the guest and its other disks.
func ParseGuest(text []byte) (guest Guest, err error) {
	domain := &domainXML{}
	if err := xml.Unmarshal(text, domain); err != nil {
		return Guest{}, fmt.Errorf("definition of the guest: %w", err)
	}
	if domain.Domain != nil {
		domain = domain.Domain
	}
	if domain.Name == "" || strings.Contains(domain.Name, "/") {
		return Guest{}, fmt.Errorf("definition of the guest: name %q is empty or has a slash", domain.Name)
	}
	guest.Name = domain.Name
	add := func(from *diskXML, disk Disk) {
		var isOurs bool
		disk.ID, isOurs = strings.CutPrefix(from.Source.Device, attach.StablePath(""))
		switch at := slices.IndexFunc(guest.Disks, func(d Disk) bool { return d.ID == disk.ID }); {
		case !isOurs:
		case !isID(disk.ID):
			err = fmt.Errorf("disk %s: want the ID of a volume after cairn-, not a name or a partition: %w", from.Source.Device, cairn.ErrInvalid)
		case at < 0:
			guest.Disks = append(guest.Disks, disk)
		case guest.Disks[at].IsReadOnly:
			guest.Disks[at] = disk
		}
	}
	for _, disk := range domain.Disks {
		add(&disk, Disk{IsReadOnly: disk.ReadOnly != nil, IsShareable: disk.Shareable != nil})
		for base := disk.Backing; base != nil; base = base.Backing {
			add(base, Disk{IsReadOnly: true})
		}
		if disk.Mirror != nil {
			add(disk.Mirror, Disk{})
		}
	}
	return guest, err
}

// isID accepts only the spelling that a device's link has.
func isID(text string) bool {
	id, err := uuid.Parse(text)
	return err == nil && id.String() == text
}
