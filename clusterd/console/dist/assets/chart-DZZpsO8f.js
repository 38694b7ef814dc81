const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-Bp5SaS_t.js","assets/index-BhPIqsOu.js","assets/index-BerM0Mna.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{y as _,_ as o}from"./index-BhPIqsOu.js";const t=_(()=>o(()=>import("./plot-Bp5SaS_t.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
