# Installs, upgrades and purges the package's configuration with dpkg, below a scratch directory.
# Usage: sh upgrade.sh DIRECTORY [SOURCE DESTINATION]...
set -eux
umask 022
PATH=$PATH:/usr/sbin:/sbin
scratch=$1 root=$1/root
file=$root/etc/thane.d/thane.toml
shift

# Like cargo-deb, declares every file in /etc as a conffile.
build() (
    version=$1 tree=$scratch/$1
    shift
    mkdir -p "$tree/DEBIAN"
    chmod g-s "$tree/DEBIAN"
    while [ $# -gt 0 ]; do
        mkdir -p "$tree/${2%/*}"
        cp "$1" "$tree/$2"
        shift 2
    done
    find "$tree" -name thane.toml -exec sed -i "1i # Version $version" {} +
    find "$tree/etc" -type f -printf '/etc/%P\n' >"$tree/DEBIAN/conffiles"
    printf 'Package: thane\nVersion: %s\nArchitecture: all\nMaintainer: -\nDescription: -\n' "$version" >"$tree/DEBIAN/control"
    # The scripts must stay below the scratch directory, and work without root or the user thane.
    for script in postinst postrm; do
        [ "$version" != 1 ] || break
        sed -E 's#/(etc|usr|var)/#"$DPKG_ROOT"&#g; s/adduser|chgrp|install -d/:/' packaging/$script >"$tree/DEBIAN/$script"
        chmod +x "$tree/DEBIAN/$script"
    done
    dpkg-deb --build "$tree"
)

# A prompt fails, because there is no input, and no default from dpkg.cfg.
run() {
    dpkg --root="$root" --log=/dev/null --force-not-root,script-chrootless --refuse-confdef,confold,confnew "$@" </dev/null
}

# In version 1, thane.toml is a conffile, as in Thane 0.1.0 and 0.1.1. Every version has a different default.
build 1 packaging/thane.toml etc/thane.d/
build 2 "$@"
build 3 "$@"

for first in 1 2; do
    for change in : 'echo "# Edited" >>"$file"' 'rm "$file"' 'mv "${file%/*}" "$root/moved"; ln -s ../moved "${file%/*}"'; do
        rm -rf "$root"
        mkdir -p "$root/var/lib/dpkg/updates"
        run --install "$scratch/$first.deb"
        grep "Version $first" "$file"
        eval "$change"
        before=$(cat "$file" || echo deleted)
        for next in 2 3; do
            run --install "$scratch/$next.deb"
            test -d "${file%/*}"
            # Only a new installation waits to be configured.
            if [ "$first" = 1 ]; then test ! -e "${file%/*}/.installed"; else grep "Version 2" "${file%/*}/.installed"; fi
            test "$(cat "$file" || echo deleted)" = "$before"
        done
        run --purge thane
        test ! -e "$file"
    done
done

mkdir -p "${file%/*}"
echo "# Provisioned" >"$file"
run --install "$scratch/2.deb"
grep Provisioned "$file"
