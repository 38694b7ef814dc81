const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-CAkK4P84.js","assets/index-DF9A50Is.js","assets/index-BerM0Mna.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{y as _,_ as o}from"./index-DF9A50Is.js";const t=_(()=>o(()=>import("./plot-CAkK4P84.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
