# shellcheck shell=sh
# Added by gpuvine: the lines above may have replaced the PATH of the job.

# Joins two search paths. The folders that the first has before those of the system stay in front.
_gpuvine_join() (
    set -f
    IFS=:
    joined=
    for folder in $1; do
        case $folder in
        /usr/local/sbin | /usr/local/bin | /usr/sbin | /usr/bin | /sbin | /bin) break ;;
        esac
        joined=$joined:$folder
    done
    for folder in $2 $1; do
        case $joined: in
        *:"$folder":*) ;;
        *) joined=$joined:$folder ;;
        esac
    done
    printf %s "${joined#:}"
)

# A job without an environment may use a login shell to get the Python that the lines above add.
if [ -n "${_gpuvine_environment-}" ]; then
    PATH=$(_gpuvine_join "${_gpuvine_job_path-}" "${PATH-}")
else
    PATH=$(_gpuvine_join "${PATH-}" "${_gpuvine_job_path-}")
fi
unset -f _gpuvine_join
unset _gpuvine_environment _gpuvine_job_path
