package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// kubernetesPrefix starts the parameters that the sidecars add or interpret.
const kubernetesPrefix = "csi.storage.k8s.io/"

const (
	defaultSize = 1 << 30
	sizeUnit    = 1 << 20
	minXFSSize  = 300 << 20 // mkfs.xfs rejects smaller devices.
)

// attributes are the parameters that a VolumeAttributesClass can change. A zero value is not set.
type attributes struct {
	typeName string
	replicas int32
}

// class holds the parameters of a StorageClass.
type class struct {
	attributes
	protocol cairn.Protocol
	zone     string
	context  map[string]string // parameters for the node plugin
}

func checkKeys(parameters map[string]string, known ...string) error {
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		switch {
		case slices.Contains(known, key), strings.HasPrefix(key, kubernetesPrefix):
		case len(known) == 0:
			return fmt.Errorf("parameter %.60q: is unknown; this class takes no parameters: %w", key, cairn.ErrInvalid)
		default:
			return fmt.Errorf("parameter %.60q: is unknown; the parameters are %s: %w", key, strings.Join(known, ", "), cairn.ErrInvalid)
		}
	}
	return nil
}

func parseAttributes(parameters map[string]string, otherKeys ...string) (attributes, error) {
	if err := checkKeys(parameters, append([]string{"type", "replicas"}, otherKeys...)...); err != nil {
		return attributes{}, err
	}
	a := attributes{typeName: parameters["type"]}
	if text, ok := parameters["replicas"]; ok {
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil || n < 1 {
			return attributes{}, fmt.Errorf("parameter replicas: is %.40q, want a number from 1: %w", text, cairn.ErrInvalid)
		}
		a.replicas = int32(n)
	}
	return a, nil
}

// parseClass reads the parameters of a StorageClass, which those of a VolumeAttributesClass override.
func parseClass(parameters, mutable map[string]string) (class, error) {
	base, baseErr := parseAttributes(parameters, append([]string{"protocol", "zone", kubernetesPrefix + "fstype"}, plugin.OwnerKeys()...)...)
	override, overrideErr := parseAttributes(mutable)
	_, ownerErr := plugin.ParseOwner(parameters)
	c := class{protocol: cmp.Or(cairn.Protocol(parameters["protocol"]), cairn.Protocols(cairn.FormatBlock)[0]), zone: parameters["zone"], context: map[string]string{}}
	if err := cmp.Or(baseErr, overrideErr, ownerErr, plugin.Access{}.Check(c.protocol)); err != nil {
		return class{}, err
	}
	defaultType := cairn.DefaultType
	if c.isVolume() {
		defaultType = cairn.MirroredType
	}
	c.typeName, c.replicas = cmp.Or(override.typeName, base.typeName, defaultType), cmp.Or(override.replicas, base.replicas)
	for _, key := range plugin.OwnerKeys() {
		value, ok := parameters[key]
		switch {
		case ok && c.isVolume():
			return class{}, fmt.Errorf("parameter %s: is only for shares; for a volume, set fsGroup in the pod: %w", key, cairn.ErrInvalid)
		case ok:
			c.context[key] = value
		}
	}
	return c, nil
}

func (c class) isVolume() bool { return c.protocol.Traits().Format == cairn.FormatBlock }

// typeSpecs returns the extra specs of a type.
func (s *Service) typeSpecs(ctx context.Context, name string) (map[string]string, error) {
	response, err := s.Cluster.API().Types().GetType(ctx, &pb.GetTypeRequest{Name: name})
	switch builtIn := cairn.BuiltInType(name); {
	case errors.Is(err, cairn.ErrNotFound) && builtIn != nil: // The first share stores this type.
		specs := map[string]string{"replication_type": string(builtIn.Replication)}
		maps.Copy(specs, builtIn.Specs)
		return specs, nil
	case errors.Is(err, cairn.ErrNotFound):
		return nil, fmt.Errorf("type %.60q: does not exist; see cairn type list: %w", name, cairn.ErrInvalid)
	}
	return response.GetType().GetSpecs(), err
}

func isSynchronous(specs map[string]string) bool {
	return cairn.ReplicationType(specs["replication_type"]).IsSynchronous()
}

// checkCapabilities returns an error unless a volume with that protocol and type supports all
// capabilities.
func (s *Service) checkCapabilities(ctx context.Context, capabilities []*csi.VolumeCapability, protocol cairn.Protocol, typeName string) error {
	for _, capability := range capabilities {
		access, err := plugin.ParseAccess(capability)
		if err := cmp.Or(err, access.Check(protocol)); err != nil {
			return err
		}
		if !access.IsBlock || !access.IsMultiNode || access.IsReadOnly {
			continue
		}
		specs, err := s.typeSpecs(ctx, typeName)
		if err != nil {
			return err
		}
		if !(&cairn.ShareType{Specs: specs}).MultiAttach() {
			return fmt.Errorf("access mode ReadWriteMany: needs a type with multiattach=true, which %s lacks: %w", typeName, cairn.ErrInvalid)
		}
	}
	return nil
}

// chooseSize returns a size within the range that is at least minimum.
func chooseSize(r *csi.CapacityRange, minimum int64) (int64, error) {
	required, limit := r.GetRequiredBytes(), r.GetLimitBytes()
	if required < 0 || limit < 0 {
		return 0, fmt.Errorf("capacity: must not be negative: %w", cairn.ErrInvalid)
	}
	size := max(required, minimum)
	if size == 0 {
		size = max(sizeUnit, min(defaultSize, cmp.Or(limit, defaultSize))/sizeUnit*sizeUnit)
	}
	if err := cairn.CheckSize(size); err != nil {
		return 0, status.Error(codes.OutOfRange, err.Error())
	}
	if size = (size + sizeUnit - 1) / sizeUnit * sizeUnit; limit != 0 && size > limit {
		return 0, status.Errorf(codes.OutOfRange, "capacity: the volume needs %s, which exceeds the limit of %d bytes", cairn.FormatSize(size), limit)
	}
	return size, nil
}

func isInRange(size int64, r *csi.CapacityRange) bool {
	return size >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || size <= r.GetLimitBytes())
}
