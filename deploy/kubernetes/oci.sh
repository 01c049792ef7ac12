# shellcheck shell=bash
# Functions that build container images without a daemon.

# add_programs ROOT PROGRAM... copies programs of this machine to ROOT/usr/bin, with their libraries.
# It prints the paths of the originals.
add_programs() {
  local root=$1 program path library
  shift
  mkdir -p "$root/usr/bin"
  for program; do
    path=$(PATH=$PATH:/usr/sbin:/sbin type -P "$program") || { echo "image: $program is not installed" >&2; return 1; }
    cp -L "$path" "$root/usr/bin/${program##*/}"
    echo "$path"
    for library in $(ldd "$path" 2>/dev/null | grep -o '/[^ ]*'); do
      cp -Lu --parents "$library" "$root"
      echo "$library"
    done
  done
}

# write_image ROOT NAME FILE [ENTRYPOINT] writes an OCI archive with one layer, which docker load
# reads too. ENTRYPOINT is a JSON array. The same files always give the same image.
write_image() {
  local root=$1 name=$2 file=$3 work layer config manifest
  work=$(mktemp -d)
  mkdir -p "$work/blobs/sha256"
  tar -C "$root" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -cf "$work/blob" .
  layer=$(add_blob "$work" layer.v1.tar)
  jq -nc --argjson layer "$layer" --arg arch "$(go env GOARCH)" --argjson entrypoint "${4:-null}" '{architecture: $arch, os: "linux",
    config: {Env: ["PATH=/usr/bin:/bin"], Entrypoint: $entrypoint}, rootfs: {type: "layers", diff_ids: [$layer.digest]}}' >"$work/blob"
  config=$(add_blob "$work" config.v1+json)
  jq -nc --argjson layer "$layer" --argjson config "$config" \
    '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", config: $config, layers: [$layer]}' >"$work/blob"
  manifest=$(add_blob "$work" manifest.v1+json)
  jq -nc --argjson manifest "$manifest" --arg name "$name" '{schemaVersion: 2, manifests: [$manifest +
    {annotations: {"io.containerd.image.name": $name, "org.opencontainers.image.ref.name": $name}}]}' >"$work/index.json"
  jq -nc --argjson layer "$layer" --argjson config "$config" --arg name "$name" 'def file: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: ($config | file), RepoTags: [$name], Layers: [$layer | file]}]' >"$work/manifest.json"
  echo '{"imageLayoutVersion":"1.0.0"}' >"$work/oci-layout"
  tar -C "$work" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -cf "$file.new" oci-layout index.json manifest.json blobs
  mv "$file.new" "$file"
  rm -r "$work"
}

# add_blob DIR TYPE moves DIR/blob to its content address, and prints its descriptor.
add_blob() {
  local sum
  sum=$(sha256sum <"$1/blob" | cut -d ' ' -f 1)
  jq -nc --arg type "application/vnd.oci.image.$2" --arg digest "sha256:$sum" --argjson size "$(stat -c %s "$1/blob")" '{mediaType: $type, $digest, $size}'
  mv "$1/blob" "$1/blobs/sha256/$sum"
}
