#include <Python.h>

static PyModuleDef definition = {PyModuleDef_HEAD_INIT, "fast", NULL, -1};

PyMODINIT_FUNC PyInit_fast(void) {
    PyObject *module = PyModule_Create(&definition);
    if (module) PyModule_AddIntConstant(module, "answer", 42);
    return module;
}
